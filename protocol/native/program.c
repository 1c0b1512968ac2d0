/* Making a program, and what reading and writing have in common. Steps are checked here, once, and then believed. */
#include "program.h"

#include <structmember.h>

static const char *const NAMES[OPERATIONS] = {
    [U8] = "u8",       [U16] = "u16",         [U32] = "u32",         [U64] = "u64",
    [EPOCH] = "epoch", [BOOLEAN] = "boolean", [REAL] = "double",     [TEXT] = "string",
    [MEMORY] = "mem",  [REST] = "rest",       [RECORD] = "record",   [CALL] = "call",
    [LIST] = "list",   [ARRAY16] = "array16", [ARRAY32] = "array32", [REPEAT] = "repeat",
    [IF] = "if",       [SKIP] = "skip",
};

PyObject *absent_value(const Field *field)
{
    return field->is_made ? PyObject_CallNoArgs(field->absent) : Py_NewRef(field->absent);
}

static PyObject *value_of(const Scope *scope, uint16_t index)
{
    const Field *field = &scope->program->fields[index];
    if (scope->record)
        return Py_XNewRef(slot_of(scope->record, field));
    return scope->values[index] ? Py_NewRef(scope->values[index]) : absent_value(field);
}

PyObject *call(const Scope *scope, const Step *step, PyObject *function, PyObject *first, PyObject *second)
{
    PyObject *given[2 + MOST_ARGUMENTS] = {first, second}, *result = NULL;
    size_t before = !first ? 0 : !second ? 1 : 2, have = 0;
    while (have < step->arity && (given[before + have] = value_of(scope, step->arguments[have])))
        have++;
    if (have == step->arity && function == Py_None)
        result = Py_XNewRef(given[0]);
    else if (have == step->arity)
        result = PyObject_Vectorcall(function, given, before + have, NULL);
    while (have)
        Py_DECREF(given[before + --have]);
    return result;
}

const Step *behind(const Scope *scope, const Step *step)
{
    int holds = 0;
    if (step->operation == IF) {
        PyObject *said = call(scope, step, step->with, NULL, NULL);
        holds = said ? PyObject_IsTrue(said) : -1;
        Py_XDECREF(said);
    }
    return holds < 0 ? NULL : step + 1 + (holds ? 0 : step->number);
}

PyObject *repeats(const Scope *scope, const Step *step, uint64_t *count, Span *absent)
{
    PyObject *said = call(scope, step, step->with, NULL, NULL), *number = said;
    if (said && PyTuple_Check(said) && PyTuple_GET_SIZE(said) == 2 && as_ascii(PyTuple_GET_ITEM(said, 1), absent))
        number = PyTuple_GET_ITEM(said, 0);
    if (said && !as_unsigned(number, 4, count))
        Py_CLEAR(said);
    return said;
}

static bool refuse(const char *what)
{
    PyErr_Format(PyExc_ValueError, "a program with %s", what);
    return false;
}

static bool is_below(PyObject *value, Py_ssize_t limit, uint16_t *index)
{
    uint64_t number;
    if (!as_unsigned(value, 2, &number) || number >= (uint64_t)limit)
        return false;
    *index = (uint16_t)number;
    return true;
}

static bool make_field(const Program *program, PyObject *said, Field *field)
{
    PyObject *slot;
    int is_made;
    if (!PyTuple_Check(said) || !PyArg_ParseTuple(said, "O!Op", &PyMemberDescr_Type, &slot, &field->absent, &is_made))
        return refuse("a field that is none");
    const PyMemberDef *member = ((PyMemberDescrObject *)slot)->d_member;
    if (member->type != T_OBJECT_EX || !PyType_IsSubtype(program->record, PyDescr_TYPE(slot)))
        return refuse("a field that its record has not");
    field->offset = member->offset;
    field->is_made = is_made;
    return true;
}

static bool parse_step(const Program *program, PyObject *said, Step *step)
{
    const char *name;
    PyObject *field, *arguments;
    int number;
    if (!PyTuple_Check(said) ||
        !PyArg_ParseTuple(said, "sOiOO!", &name, &field, &number, &step->with, &PyTuple_Type, &arguments))
        return refuse("a step that is none");
    while (step->operation < OPERATIONS && strcmp(name, NAMES[step->operation]))
        step->operation++;
    if (step->operation == OPERATIONS || number < 0 || PyTuple_GET_SIZE(arguments) > MOST_ARGUMENTS)
        return refuse("an unknown step");
    step->number = (uint32_t)number;
    step->arity = (uint16_t)PyTuple_GET_SIZE(arguments);
    bool known = step->operation >= IF || is_below(field, program->field_count, &step->field);
    for (int i = 0; known && i < step->arity; i++)
        known = is_below(PyTuple_GET_ITEM(arguments, i), program->field_count, &step->arguments[i]);
    return known || refuse("a step for a field that is not there");
}

/* Those behind the step, `left` of them, are checked already. */
static bool check_step(Program *program, Step *step, Py_ssize_t left)
{
    step->length = 1;
    if (step->operation >= IF)
        return step->number <= left || refuse("a skip beyond its end");
    if (step->operation >= LIST) {
        if (!left || step[1].operation >= IF || !step->number)
            return refuse("a list of nothing");
        step->length += step[1].length;
    }
    if (step->operation == CALL && !(PyTuple_Check(step->with) && PyTuple_GET_SIZE(step->with) == 3))
        return refuse("a call without its functions");
    if (step->operation == RECORD && !Py_IS_TYPE(step->with, &ProgramType))
        return refuse("a record without a program");
    const Step *innermost = step + step->length - 1;
    int depth = step->length + (innermost->operation == RECORD ? ((Program *)innermost->with)->depth : 0);
    program->depth = Py_MAX(program->depth, depth);
    return depth <= DEEPEST || refuse("too many levels");
}

static bool make(Program *program)
{
    PyObject *fields, *steps;
    if (!PyArg_ParseTuple(program->source, "O!O!O!O:Program", &PyType_Type, &program->record, &PyTuple_Type, &fields,
                          &PyTuple_Type, &steps, &program->pause))
        return false;
    program->field_count = PyTuple_GET_SIZE(fields);
    program->step_count = PyTuple_GET_SIZE(steps);
    if (program->field_count > MOST_FIELDS)
        return refuse("too many fields");
    program->fields = PyMem_Calloc((size_t)program->field_count, sizeof(Field));
    program->steps = PyMem_Calloc((size_t)program->step_count, sizeof(Step));
    if (!program->fields || !program->steps)
        return PyErr_NoMemory() != NULL;
    for (Py_ssize_t i = 0; i < program->field_count; i++)
        if (!make_field(program, PyTuple_GET_ITEM(fields, i), &program->fields[i]))
            return false;
    for (Py_ssize_t left = 0, i = program->step_count - 1; i >= 0; i--, left++)
        if (!parse_step(program, PyTuple_GET_ITEM(steps, i), &program->steps[i]) ||
            !check_step(program, &program->steps[i], left))
            return false;
    return true;
}

static PyObject *program_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(keywords))
{
    Program *program = (Program *)type->tp_alloc(type, 0);
    if (!program)
        return NULL;
    program->source = Py_NewRef(args);
    if (!make(program))
        Py_CLEAR(program);
    return (PyObject *)program;
}

static void program_free(PyObject *self)
{
    Program *program = (Program *)self;
    PyMem_Free(program->fields);
    PyMem_Free(program->steps);
    Py_XDECREF(program->source);
    Py_TYPE(self)->tp_free(self);
}

static PyMethodDef METHODS[] = {
    {"unpack", (PyCFunction)(void (*)(void))program_unpack, METH_FASTCALL, NULL},
    {"pack", program_pack, METH_O, NULL},
    {0},
};

PyTypeObject ProgramType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "_core.Program",
    .tp_basicsize = sizeof(Program),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = program_new,
    .tp_dealloc = program_free,
    .tp_methods = METHODS,
};
