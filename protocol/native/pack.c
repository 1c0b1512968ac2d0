/* From a record to bytes, by its program. Python code may run in between, in this thread and in others, and change the
 * record: so whatever is being written is held by a reference, and a list's length is asked anew for each element. */
#include "program.h"

typedef struct {
    uint8_t *start;
    size_t size, capacity, work;
    PyObject *large; /* the bytes that `start` points into, once the room on the stack is used up */
} Writer;

static bool write_record(Writer *writer, const Program *program, PyObject *record);
static bool write_list(Writer *writer, const Scope *scope, const Step *step, PyObject *list);

static bool grow(Writer *writer, size_t more)
{
    if (more > PY_SSIZE_T_MAX / 4 || writer->size > PY_SSIZE_T_MAX / 4)
        return false;
    size_t capacity = 2 * writer->size + more;
    if (writer->large)
        _PyBytes_Resize(&writer->large, (Py_ssize_t)capacity);
    else if ((writer->large = PyBytes_FromStringAndSize(NULL, (Py_ssize_t)capacity)))
        memcpy(PyBytes_AS_STRING(writer->large), writer->start, writer->size);
    if (!writer->large)
        return false;
    writer->start = (uint8_t *)PyBytes_AS_STRING(writer->large);
    writer->capacity = capacity;
    return true;
}

/* Where the next `size` bytes go. All output is written through this. */
static inline uint8_t *room(Writer *writer, size_t size)
{
    if (size > writer->capacity - writer->size && !grow(writer, size))
        return NULL;
    writer->size += size;
    return writer->start + writer->size - size;
}

static inline bool put_number(Writer *writer, size_t width, uint64_t number)
{
    uint8_t *to = width == 8 || number >> 8 * width == 0 ? room(writer, width) : NULL;
    if (to)
        store_big(to, width, number);
    return to != NULL;
}

static bool put_span(Writer *writer, Span span)
{
    uint8_t *to = room(writer, span.size);
    if (to)
        memcpy(to, span.at, span.size);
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
    PyObject *none = PyTuple_GET_ITEM(step->with, 2);
    if (value == Py_None && none != Py_None)
        return write_bytes(writer, none);
    PyObject *form = call(scope, step, PyTuple_GET_ITEM(step->with, 1), value, NULL);
    bool written = form && write_bytes(writer, form);
    Py_XDECREF(form);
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
    case RECORD: return write_record(writer, (const Program *)step->with, value);
    case CALL: return write_by_call(writer, scope, step, value);
    default: return write_list(writer, scope, step, value);
    }
}

/* A record among them may be there as bytes already. */
static bool write_elements(Writer *writer, const Scope *scope, const Step *of, PyObject *list, uint64_t count,
                           Span absent)
{
    bool written = true;
    for (uint64_t i = 0; written && i < count; i++) {
        if (!worked(scope->program, &writer->work, 1) || (uint64_t)PySequence_Fast_GET_SIZE(list) != count)
            return false;
        if (is_absent(absent, i))
            continue;
        PyObject *element = Py_NewRef(PySequence_Fast_GET_ITEM(list, (Py_ssize_t)i));
        bool is_packed = of->operation == RECORD && PyBytes_CheckExact(element);
        written = is_packed ? write_bytes(writer, element) : write_value(writer, scope, of, element);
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
    PyObject *held = repeats(scope, step, &expected, &absent);
    bool written = held && expected == count && write_elements(writer, scope, step + 1, list, count, absent);
    Py_XDECREF(held);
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
            if (!(step = behind(&scope, step)))
                return false;
            continue;
        }
        PyObject *value = Py_XNewRef(slot_of(record, &program->fields[step->field]));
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
    uint8_t small[4096];
    Writer writer = {.start = small, .capacity = sizeof small};
    if (!write_record(&writer, (const Program *)self, record)) {
        Py_XDECREF(writer.large);
        return declined();
    }
    if (!writer.large)
        return PyBytes_FromStringAndSize((const char *)small, (Py_ssize_t)writer.size);
    _PyBytes_Resize(&writer.large, (Py_ssize_t)writer.size);
    return writer.large;
}
