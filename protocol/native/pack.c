/* Encoder: runs a codec program to serialize a record.
 *
 * Python code may run during encoding, in this thread or another, and modify the record. The encoder therefore holds
 * a reference to each value that it writes and rechecks a list's length before each element.
 */
#include "program.h"

typedef struct {
    uint8_t *start;
    size_t size, capacity, work;
    PyObject *heap; /* the bytes object that `start` points into once the stack buffer is full */
} Writer;

static bool write_record(Writer *writer, const Program *program, PyObject *record);
static bool write_list(Writer *writer, const Scope *scope, const Step *step, PyObject *list);

static bool grow(Writer *writer, size_t extra)
{
    if (extra > PY_SSIZE_T_MAX / 4 || writer->size > PY_SSIZE_T_MAX / 4)
        return false;
    size_t capacity = 2 * writer->size + extra;
    if (writer->heap)
        _PyBytes_Resize(&writer->heap, (Py_ssize_t)capacity);
    else if ((writer->heap = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)capacity)))
        memcpy(PyBytes_AS_STRING(writer->heap), writer->start, writer->size);
    if (!writer->heap)
        return false;
    writer->start = (uint8_t *)PyBytes_AS_STRING(writer->heap);
    writer->capacity = capacity;
    return true;
}

/* Reserve `size` bytes of output and return their address, or NULL on failure. All output is written through this. */
static inline uint8_t *reserve(Writer *writer, size_t size)
{
    if (size > writer->capacity - writer->size && !grow(writer, size))
        return NULL;
    writer->size += size;
    return writer->start + writer->size - size;
}

static inline bool put_number(Writer *writer, size_t width, uint64_t number)
{
    uint8_t *to = width == 8 || number >> 8 * width == 0 ? reserve(writer, width) : NULL;
    if (to)
        store_be(to, width, number);
    return to != NULL;
}

static bool put_span(Writer *writer, Span span)
{
    uint8_t *to = reserve(writer, span.size);
    if (to)
        memcpy(to, span.ptr, span.size);
    writer->work += span.size / 64;
    return to != NULL;
}

static bool write_bytes(Writer *writer, PyObject *value)
{
    Span span;
    return as_bytes(value, &span) && put_span(writer, span);
}

static inline bool write_unsigned(Writer *writer, size_t width, PyObject *value)
{
    uint64_t number;
    return as_unsigned(value, width, &number) && put_number(writer, width, number);
}

static bool write_epoch(Writer *writer, PyObject *value)
{
    if (!PyLong_Check(value))
        return false;
    long number = PyLong_AsLong(value);
    return !(number == -1 && PyErr_Occurred()) && put_number(writer, 8, (uint64_t)number);
}

static bool write_real(Writer *writer, PyObject *value)
{
    if (!PyFloat_CheckExact(value) && !PyLong_CheckExact(value))
        return false;
    double scaled = PyFloat_AsDouble(value) * REAL_FACTOR;
    uint64_t bits;
    memcpy(&bits, &scaled, sizeof bits);
    return !PyErr_Occurred() && put_number(writer, 8, bits);
}

static bool put_text(Writer *writer, Span text)
{
    return put_number(writer, 4, text.size + 1) && put_span(writer, text) && put_number(writer, 1, 0);
}

static inline bool write_text(Writer *writer, PyObject *value)
{
    Span text;
    if (value == Py_None)
        return put_number(writer, 4, 0);
    if (as_ascii(value, &text))
        return put_text(writer, text);
    PyObject *encoded = PyUnicode_AsEncodedString(value, "utf-8", "surrogateescape");
    bool written = encoded && as_bytes(encoded, &text) && put_text(writer, text);
    Py_XDECREF(encoded);
    return written;
}

static bool write_memory(Writer *writer, PyObject *value)
{
    Span span;
    if (value == Py_None)
        return put_number(writer, 4, 0);
    return as_bytes(value, &span) && put_number(writer, 4, span.size) && put_span(writer, span);
}

static bool write_by_call(Writer *writer, const Scope *scope, const Step *step, PyObject *value)
{
    PyObject *encoded_none = PyTuple_GET_ITEM(step->operand, 2);
    if (value == Py_None && encoded_none != Py_None)
        return write_bytes(writer, encoded_none);
    PyObject *encoded = invoke(scope, step, PyTuple_GET_ITEM(step->operand, 1), value, NULL);
    bool written = encoded && write_bytes(writer, encoded);
    Py_XDECREF(encoded);
    return written;
}

static inline bool write_value(Writer *writer, const Scope *scope, const Step *step, PyObject *value)
{
    switch (step->operation) {
    case U8: return write_unsigned(writer, 1, value);
    case U16: return write_unsigned(writer, 2, value);
    case U32: return write_unsigned(writer, 4, value);
    case U64: return write_unsigned(writer, 8, value);
    case EPOCH: return write_epoch(writer, value);
    case BOOLEAN:
        return (PyBool_Check(value) || PyLong_CheckExact(value)) && put_number(writer, 1, PyObject_IsTrue(value) > 0);
    case REAL: return write_real(writer, value);
    case TEXT: return write_text(writer, value);
    case MEMORY: return write_memory(writer, value);
    case REST: return write_bytes(writer, value);
    case RECORD: return write_record(writer, (const Program *)step->operand, value);
    case CALL: return write_by_call(writer, scope, step, value);
    default: return write_list(writer, scope, step, value);
    }
}

/* Write the elements of a list. An element of record type may be given as pre-encoded bytes. */
static bool write_elements(Writer *writer, const Scope *scope, const Step *item_step, PyObject *list, uint64_t count,
                           Span absent)
{
    bool written = true;
    for (uint64_t i = 0; written && i < count; i++) {
        if (!maybe_yield(scope->program, &writer->work, 1) || (uint64_t)PySequence_Fast_GET_SIZE(list) != count)
            return false;
        if (is_absent(absent, i))
            continue;
        PyObject *element = Py_NewRef(PySequence_Fast_GET_ITEM(list, (Py_ssize_t)i));
        bool is_packed = item_step->operation == RECORD && PyBytes_CheckExact(element);
        written = is_packed ? write_bytes(writer, element) : write_value(writer, scope, item_step, element);
        Py_DECREF(element);
    }
    return written;
}

static bool write_list(Writer *writer, const Scope *scope, const Step *step, PyObject *list)
{
    size_t width = step->operation == ARRAY16 ? 2 : 4;
    if (list == Py_None)
        return step->operation != REPEAT && put_number(writer, width, step->operation == LIST ? NO_VAL : 0);
    if (!PyList_CheckExact(list) && !PyTuple_CheckExact(list))
        return false;
    uint64_t count = (uint64_t)PySequence_Fast_GET_SIZE(list), expected;
    Span absent = {NULL, 0};
    if (step->operation != REPEAT)
        return put_number(writer, width, count) && write_elements(writer, scope, step + 1, list, count, absent);
    PyObject *mask_owner = eval_repeat(scope, step, &expected, &absent);
    bool written = mask_owner && expected == count && write_elements(writer, scope, step + 1, list, count, absent);
    Py_XDECREF(mask_owner);
    return written;
}

static bool write_record(Writer *writer, const Program *program, PyObject *record)
{
    if (!Py_IS_TYPE(record, program->record))
        return false;
    const Scope scope = {program, record, NULL};
    const Step *step = program->steps, *end = step + program->step_count;
    writer->work += (size_t)program->step_count;
    while (step != end) {
        if (step->operation >= IF) {
            if (!(step = eval_branch(&scope, step)))
                return false;
            continue;
        }
        PyObject *value = Py_XNewRef(get_slot(record, &program->fields[step->field]));
        bool written = value && write_value(writer, &scope, step, value);
        Py_XDECREF(value);
        if (!written)
            return false;
        step += step->length;
    }
    return true;
}

PyObject *program_pack(PyObject *self, PyObject *record)
{
    uint8_t stack_buffer[4096];
    Writer writer = {.start = stack_buffer, .capacity = sizeof stack_buffer};
    if (!write_record(&writer, (const Program *)self, record)) {
        Py_XDECREF(writer.heap);
        return fall_back();
    }
    if (!writer.heap)
        return PyBytes_FromStringAndSize((const char *)stack_buffer, (Py_ssize_t)writer.size);
    _PyBytes_Resize(&writer.heap, (Py_ssize_t)writer.size);
    return writer.heap;
}
