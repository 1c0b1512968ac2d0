/* Construction of codec programs, and helpers shared by the encoder and the decoder. Steps are validated once, here,
 * and trusted afterwards. */
#include "program.h"

#include <structmember.h>

static const char *const NAMES[OPERATION_COUNT] = {
    [U8] = "u8",       [U16] = "u16",         [U32] = "u32",         [U64] = "u64",
    [EPOCH] = "epoch", [BOOLEAN] = "boolean", [REAL] = "double",     [TEXT] = "string",
    [MEMORY] = "mem",  [REST] = "rest",       [RECORD] = "record",   [CALL] = "call",
    [LIST] = "list",   [ARRAY16] = "array16", [ARRAY32] = "array32", [REPEAT] = "repeat",
    [IF] = "if",       [SKIP] = "skip",
};

PyObject *default_value(const Field *field)
{
    return field->is_factory ? PyObject_CallNoArgs(field->absent) : Py_NewRef(field->absent);
}

static PyObject *get_field(const Scope *scope, uint16_t index)
{
    const Field *field = &scope->program->fields[index];
    if (scope->record)
        return Py_XNewRef(get_slot(scope->record, field));
    return scope->values[index] ? Py_NewRef(scope->values[index]) : default_value(field);
}

PyObject *invoke(const Scope *scope, const Step *step, PyObject *function, PyObject *first, PyObject *second)
{
    PyObject *argv[2 + MAX_ARGUMENTS] = {first, second}, *result = NULL;
    size_t fixed = !first ? 0 : !second ? 1 : 2, loaded = 0;
    while (loaded < step->arity && (argv[fixed + loaded] = get_field(scope, step->arguments[loaded])))
        loaded++;
    if (loaded == step->arity && function == Py_None)
        result = Py_XNewRef(argv[0]);
    else if (loaded == step->arity)
        result = PyObject_Vectorcall(function, argv, fixed + loaded, NULL);
    while (loaded)
        Py_DECREF(argv[fixed + --loaded]);
    return result;
}

const Step *eval_branch(const Scope *scope, const Step *step)
{
    int condition = 0;
    if (step->operation == IF) {
        PyObject *result = invoke(scope, step, step->operand, NULL, NULL);
        condition = result ? PyObject_IsTrue(result) : -1;
        Py_XDECREF(result);
    }
    return condition < 0 ? NULL : step + 1 + (condition ? 0 : step->number);
}

PyObject *eval_repeat(const Scope *scope, const Step *step, uint64_t *count, Span *absent)
{
    PyObject *result = invoke(scope, step, step->operand, NULL, NULL), *number = result;
    if (result && PyTuple_Check(result) && PyTuple_GET_SIZE(result) == 2 &&
        as_ascii(PyTuple_GET_ITEM(result, 1), absent))
        number = PyTuple_GET_ITEM(result, 0);
    if (result && !as_unsigned(number, 4, count))
        Py_CLEAR(result);
    return result;
}

static bool reject(const char *problem)
{
    PyErr_Format(PyExc_ValueError, "a program with %s", problem);
    return false;
}

static bool parse_index(PyObject *value, Py_ssize_t limit, uint16_t *index)
{
    uint64_t number;
    if (!as_unsigned(value, 2, &number) || number >= (uint64_t)limit)
        return false;
    *index = (uint16_t)number;
    return true;
}

static bool parse_field(const Program *program, PyObject *spec, Field *field)
{
    PyObject *slot;
    int is_factory;
    if (!PyTuple_Check(spec) ||
        !PyArg_ParseTuple(spec, "O!Op", &PyMemberDescr_Type, &slot, &field->absent, &is_factory))
        return reject("a field that is none");
    const PyMemberDef *member = ((PyMemberDescrObject *)slot)->d_member;
    if (member->type != T_OBJECT_EX || !PyType_IsSubtype(program->record, PyDescr_TYPE(slot)))
        return reject("a field that its record has not");
    field->offset = member->offset;
    field->is_factory = is_factory;
    return true;
}

static bool parse_step(const Program *program, PyObject *spec, Step *step)
{
    const char *name;
    PyObject *field, *arguments;
    int number;
    if (!PyTuple_Check(spec) ||
        !PyArg_ParseTuple(spec, "sOiOO!", &name, &field, &number, &step->operand, &PyTuple_Type, &arguments))
        return reject("a step that is none");
    while (step->operation < OPERATION_COUNT && strcmp(name, NAMES[step->operation]))
        step->operation++;
    if (step->operation == OPERATION_COUNT || number < 0 || PyTuple_GET_SIZE(arguments) > MAX_ARGUMENTS)
        return reject("an unknown step");
    step->number = (uint32_t)number;
    step->arity = (uint16_t)PyTuple_GET_SIZE(arguments);
    bool is_valid = step->operation >= IF || parse_index(field, program->field_count, &step->field);
    for (int i = 0; is_valid && i < step->arity; i++)
        is_valid = parse_index(PyTuple_GET_ITEM(arguments, i), program->field_count, &step->arguments[i]);
    return is_valid || reject("a step for a field that is not there");
}

/* Validate a step and compute its length and depth. The `remaining` steps after it are already validated. */
static bool check_step(Program *program, Step *step, Py_ssize_t remaining)
{
    step->length = 1;
    if (step->operation >= IF)
        return step->number <= remaining || reject("a skip beyond its end");
    if (step->operation >= LIST) {
        if (!remaining || step[1].operation >= IF || !step->number)
            return reject("a list of nothing");
        step->length += step[1].length;
    }
    if (step->operation == CALL && !(PyTuple_Check(step->operand) && PyTuple_GET_SIZE(step->operand) == 3))
        return reject("a call without its functions");
    if (step->operation == RECORD && !Py_IS_TYPE(step->operand, &ProgramType))
        return reject("a record without a program");
    const Step *innermost = step + step->length - 1;
    int depth = step->length + (innermost->operation == RECORD ? ((Program *)innermost->operand)->depth : 0);
    program->depth = Py_MAX(program->depth, depth);
    return depth <= MAX_DEPTH || reject("too many levels");
}

static bool init_program(Program *program)
{
    PyObject *fields, *steps;
    if (!PyArg_ParseTuple(program->source, "O!O!O!O:Program", &PyType_Type, &program->record, &PyTuple_Type, &fields,
                          &PyTuple_Type, &steps, &program->pause))
        return false;
    program->field_count = PyTuple_GET_SIZE(fields);
    program->step_count = PyTuple_GET_SIZE(steps);
    if (program->field_count > MAX_FIELDS)
        return reject("too many fields");
    program->fields = PyMem_Calloc((size_t)program->field_count, sizeof(Field));
    program->steps = PyMem_Calloc((size_t)program->step_count, sizeof(Step));
    if (!program->fields || !program->steps)
        return PyErr_NoMemory() != NULL;
    for (Py_ssize_t i = 0; i < program->field_count; i++)
        if (!parse_field(program, PyTuple_GET_ITEM(fields, i), &program->fields[i]))
            return false;
    for (Py_ssize_t remaining = 0, i = program->step_count - 1; i >= 0; i--, remaining++)
        if (!parse_step(program, PyTuple_GET_ITEM(steps, i), &program->steps[i]) ||
            !check_step(program, &program->steps[i], remaining))
            return false;
    return true;
}

static PyObject *program_new(PyTypeObject *type, PyObject *args, PyObject *Py_UNUSED(keywords))
{
    Program *program = (Program *)type->tp_alloc(type, 0);
    if (!program)
        return NULL;
    program->source = Py_NewRef(args);
    if (!init_program(program))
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
