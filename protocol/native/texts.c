/* Fast check that all strings in a record are ASCII without NUL bytes. Nearly every request passes, so Python need
 * not validate its strings one by one. Records and lists are traversed with the garbage collector's tp_traverse. */
#include "program.h"

typedef struct {
    PyTypeObject *record_type;
    int depth;
    size_t budget; /* values that may still be visited; bounded because the walk holds the GIL */
} Walk;

/* Return nonzero, which stops the walk, if `value` is or contains a string that fails the check or if a limit is
 * hit. */
static int needs_check(PyObject *value, void *state)
{
    Walk *walk = state;
    Span text;
    if (!walk->budget--)
        return 1;
    if (value == Py_None || PyLong_Check(value))
        return 0;
    if (PyUnicode_Check(value))
        return !as_ascii(value, &text) || memchr(text.ptr, 0, text.size);
    if (!PyList_Check(value) && !PyObject_TypeCheck(value, walk->record_type))
        return 0;
    traverseproc traverse = Py_TYPE(value)->tp_traverse;
    int result = ++walk->depth > MAX_DEPTH || !traverse || traverse(value, needs_check, walk);
    walk->depth--;
    return result;
}

FUNCTION(is_plain)
{
    bool has_valid_args = count == 2 && PyType_Check(args[1]);
    return PyBool_FromLong(has_valid_args && !needs_check(args[0], &(Walk){(PyTypeObject *)args[1], 0, 1 << 16}));
}
