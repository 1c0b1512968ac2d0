/* Definition of the `_core` extension module. `build.py` defines SOURCES, the digest of the C sources. */
#include "core.h"

#define METHOD(name) {#name, (PyCFunction)(void (*)(void))name, METH_FASTCALL, NULL}

static PyMethodDef FUNCTIONS[] = {
    METHOD(use_libcrypto), METHOD(munge_open), METHOD(munge_seal), METHOD(munge_serial),
    METHOD(k12),           METHOD(is_plain),   {0},
};

static PyModuleDef MODULE = {PyModuleDef_HEAD_INIT, .m_name = "_core", .m_size = -1, .m_methods = FUNCTIONS};

PyMODINIT_FUNC PyInit__core(void)
{
    PyObject *module = PyModule_Create(&MODULE);
    if (module && (PyModule_AddType(module, &ProgramType) < 0 || PyModule_AddStringMacro(module, SOURCES) < 0))
        Py_CLEAR(module);
    return module;
}
