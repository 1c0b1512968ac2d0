/* Whether all texts in a record are ASCII without a zero, as those of nearly every request are: then nobody has to
 * look at them one by one. Records and lists are walked the way the garbage collector does. */
#include "program.h"

typedef struct {
    PyTypeObject *records;
    int depth;
    size_t left; /* so many values are looked at, at most: no other thread runs meanwhile */
} Walk;

/* Not zero, which ends the walk, for what is or holds another text. */
static int is_odd(PyObject *value, void *state)
{
    Walk *walk = state;
    Span text;
    if (!walk->left--)
        return 1;
    if (value == Py_None || PyLong_Check(value))
        return 0;
    if (PyUnicode_Check(value))
        return !as_ascii(value, &text) || memchr(text.at, 0, text.size);
    if (!PyList_Check(value) && !PyObject_TypeCheck(value, walk->records))
        return 0;
    traverseproc traverse = Py_TYPE(value)->tp_traverse;
    int found = ++walk->depth > DEEPEST || !traverse || traverse(value, is_odd, walk);
    walk->depth--;
    return found;
}

FUNCTION(is_plain)
{
    bool is_asked_well = count == 2 && PyType_Check(args[1]);
    return PyBool_FromLong(is_asked_well && !is_odd(args[0], &(Walk){(PyTypeObject *)args[1], 0, 1 << 16}));
}
