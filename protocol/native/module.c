/* The extension `_core`. SOURCES, the digest of what it is built from, is given by `build.py`. */
#include "core.h"

#define OFFERED(name) {#name, (PyCFunction)(void (*)(void))name, METH_FASTCALL, NULL}

static PyMethodDef FUNCTIONS[] = {
    OFFERED(use_libcrypto), OFFERED(munge_open), OFFERED(munge_seal), OFFERED(munge_serial),
    OFFERED(k12),           OFFERED(is_plain),   {0},
};

static PyModuleDef MODULE = {PyModuleDef_HEAD_INIT, .m_name = "_core", .m_size = -1, .m_methods = FUNCTIONS};

PyMODINIT_FUNC PyInit__core(void)
{
    PyObject *module = PyModule_Create(&MODULE);
    if (module && (PyModule_AddType(module, &ProgramType) < 0 || PyModule_AddStringMacro(module, SOURCES) < 0))
        Py_CLEAR(module);
    return module;
}
