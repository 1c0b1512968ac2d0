/* Decoder: runs a codec program to build a record from bytes.
 *
 * The input is untrusted. It is read only through `take`, and an element count is accepted only if enough bytes
 * remain for that many elements. Functions that return an object return a new reference or NULL.
 */
#include "program.h"

#include <math.h>

typedef struct {
    PyObject *data;
    Span input;
    size_t work;
} Reader;

static PyObject *read_record(Reader *reader, const Program *program);
static PyObject *read_list(Reader *reader, const Scope *scope, const Step *step);

static Py_ssize_t current_offset(const Reader *reader)
{
    return PyBytes_GET_SIZE(reader->data) - (Py_ssize_t)reader->input.size;
}

static bool seek(Reader *reader, PyObject *offset)
{
    uint64_t number;
    return as_bytes(reader->data, &reader->input) && as_unsigned(offset, 8, &number) && take(&reader->input, number);
}

/* Read an unsigned integer. Most integers in a request are NO_VAL (the maximum minus one), so that object is cached. */
static inline PyObject *read_unsigned(Reader *reader, size_t width)
{
    static PyObject *no_val[9];
    uint64_t number;
    if (!take_number(&reader->input, width, &number))
        return NULL;
    if (number != (UINT64_MAX >> (64 - 8 * width)) - 1)
        return PyLong_FromUnsignedLongLong(number);
    if (!no_val[width])
        no_val[width] = PyLong_FromUnsignedLongLong(number);
    return Py_XNewRef(no_val[width]);
}

/* Decode a scaled double as the Python codec does, preferring a value that encodes back to the same bits. */
static PyObject *decode_real(uint64_t bits)
{
    double scaled;
    memcpy(&scaled, &bits, sizeof scaled);
    double value = scaled / REAL_FACTOR;
    double candidates[] = {value, nextafter(value, INFINITY), nextafter(value, -INFINITY)};
    for (int i = 0; i < 3; i++)
        if (candidates[i] * REAL_FACTOR == scaled)
            return PyFloat_FromDouble(candidates[i]);
    return PyFloat_FromDouble(value);
}

static PyObject *read_text(Reader *reader)
{
    uint64_t size;
    if (!take_number(&reader->input, 4, &size))
        return NULL;
    if (!size)
        Py_RETURN_NONE;
    const uint8_t *text = take(&reader->input, size);
    if (!text || text[size - 1])
        return NULL;
    reader->work += size / 64;
    return PyUnicode_DecodeUTF8((const char *)text, (Py_ssize_t)size - 1, "surrogateescape");
}

static PyObject *read_bytes(Reader *reader, uint64_t size)
{
    const uint8_t *bytes = take(&reader->input, size);
    return bytes ? PyBytes_FromStringAndSize((const char *)bytes, (Py_ssize_t)size) : NULL;
}

static PyObject *read_by_call(Reader *reader, const Scope *scope, const Step *step)
{
    Span encoded_none, ahead = reader->input;
    const uint8_t *next;
    if (as_bytes(PyTuple_GET_ITEM(step->operand, 2), &encoded_none) && (next = take(&ahead, encoded_none.size)) &&
        !memcmp(next, encoded_none.ptr, encoded_none.size)) {
        reader->input = ahead;
        Py_RETURN_NONE;
    }
    PyObject *offset = PyLong_FromSsize_t(current_offset(reader)), *value = NULL;
    PyObject *result = offset ? invoke(scope, step, PyTuple_GET_ITEM(step->operand, 0), reader->data, offset) : NULL;
    if (result && PyTuple_Check(result) && PyTuple_GET_SIZE(result) == 2 && seek(reader, PyTuple_GET_ITEM(result, 1)))
        value = Py_NewRef(PyTuple_GET_ITEM(result, 0));
    Py_XDECREF(result);
    Py_XDECREF(offset);
    return value;
}

static inline PyObject *read_value(Reader *reader, const Scope *scope, const Step *step)
{
    uint64_t number;
    switch (step->operation) {
    case U8: return read_unsigned(reader, 1);
    case U16: return read_unsigned(reader, 2);
    case U32: return read_unsigned(reader, 4);
    case U64: return read_unsigned(reader, 8);
    case EPOCH: return take_number(&reader->input, 8, &number) ? PyLong_FromLongLong((int64_t)number) : NULL;
    case BOOLEAN: return take_number(&reader->input, 1, &number) ? PyBool_FromLong(number != 0) : NULL;
    case REAL: return take_number(&reader->input, 8, &number) ? decode_real(number) : NULL;
    case TEXT: return read_text(reader);
    case MEMORY: return take_number(&reader->input, 4, &number) ? read_bytes(reader, number) : NULL;
    case REST: return read_bytes(reader, reader->input.size);
    case RECORD: return read_record(reader, (const Program *)step->operand);
    case CALL: return read_by_call(reader, scope, step);
    default: return read_list(reader, scope, step);
    }
}

static PyObject *read_elements(Reader *reader, const Scope *scope, const Step *step, uint64_t count, Span absent)
{
    uint64_t present = count;
    for (uint64_t i = 0; i < count && i < absent.size; i++)
        present -= is_absent(absent, i);
    if (present * step->number > reader->input.size) /* cannot overflow: 32 bits times 31 bits */
        return NULL;
    PyObject *list = PyList_New(0);
    for (uint64_t i = 0; list && i < count; i++) {
        PyObject *element = NULL;
        if (maybe_yield(scope->program, &reader->work, 1))
            element = is_absent(absent, i) ? Py_NewRef(Py_None) : read_value(reader, scope, step + 1);
        if (!element || PyList_Append(list, element) < 0)
            Py_CLEAR(list);
        Py_XDECREF(element);
    }
    return list;
}

static PyObject *read_list(Reader *reader, const Scope *scope, const Step *step)
{
    uint64_t count;
    Span absent = {NULL, 0};
    if (step->operation == REPEAT) {
        PyObject *mask_owner = eval_repeat(scope, step, &count, &absent);
        PyObject *list = mask_owner ? read_elements(reader, scope, step, count, absent) : NULL;
        Py_XDECREF(mask_owner);
        return list;
    }
    if (!take_number(&reader->input, step->operation == ARRAY16 ? 2 : 4, &count))
        return NULL;
    if (step->operation == LIST && count == NO_VAL)
        Py_RETURN_NONE;
    return read_elements(reader, scope, step, count, absent);
}

static bool read_fields(Reader *reader, const Scope *scope)
{
    const Program *program = scope->program;
    const Step *step = program->steps, *end = step + program->step_count;
    while (step != end) {
        if (step->operation >= IF) {
            if (!(step = eval_branch(scope, step)))
                return false;
            continue;
        }
        PyObject *value = read_value(reader, scope, step);
        if (!value)
            return false;
        Py_XSETREF(scope->values[step->field], value);
        step += step->length;
    }
    for (Py_ssize_t i = 0; i < program->field_count; i++)
        if (!scope->values[i] && !(scope->values[i] = default_value(&program->fields[i])))
            return false;
    return true;
}

static PyObject *read_record(Reader *reader, const Program *program)
{
    PyObject *values[MAX_FIELDS], *record = NULL;
    size_t count = (size_t)program->field_count;
    memset(values, 0, count * sizeof *values);
    reader->work += count;
    if (read_fields(reader, &(Scope){program, NULL, values}))
        record = PyObject_Vectorcall((PyObject *)program->record, values, count, NULL);
    for (size_t i = 0; i < count; i++)
        Py_XDECREF(values[i]);
    return record;
}

PyObject *program_unpack(PyObject *self, PyObject *const *args, Py_ssize_t count)
{
    Reader reader = {.data = count == 2 ? args[0] : Py_None};
    PyObject *record = count == 2 && seek(&reader, args[1]) ? read_record(&reader, (const Program *)self) : NULL;
    return record ? Py_BuildValue("Nn", record, current_offset(&reader)) : fall_back();
}
