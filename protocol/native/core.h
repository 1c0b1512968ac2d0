/* Shared declarations of the C extension. `_core.pyi` describes its Python interface.
 *
 * The extension handles only ordinary, valid input. For anything else it returns None instead of raising an error;
 * the pure Python implementation then repeats the work and raises the appropriate exception. Internal functions
 * signal this with NULL or false, with or without an exception set, and the entry points convert that with
 * `fall_back`.
 */
#ifndef FLURM_CORE_H
#define FLURM_CORE_H

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#define FUNCTION(name) PyObject *name(PyObject *Py_UNUSED(module), PyObject *const *args, Py_ssize_t count)

FUNCTION(use_libcrypto);
FUNCTION(munge_open);
FUNCTION(munge_seal);
FUNCTION(munge_serial);
FUNCTION(k12);
FUNCTION(is_plain);
extern PyTypeObject ProgramType;

/* Return None so that the caller falls back to Python. Exceptions outside the Exception hierarchy, such as
 * KeyboardInterrupt, propagate. */
static inline PyObject *fall_back(void)
{
    if (PyErr_Occurred() && !PyErr_ExceptionMatches(PyExc_Exception))
        return NULL;
    PyErr_Clear();
    Py_RETURN_NONE;
}

static inline uint64_t load_be(const uint8_t *from, size_t width)
{
    uint64_t number = 0;
    for (size_t i = 0; i < width; i++)
        number = number << 8 | from[i];
    return number;
}

static inline void store_be(uint8_t *to, size_t width, uint64_t number)
{
    for (size_t i = 0; i < width; i++)
        to[i] = (uint8_t)(number >> 8 * (width - 1 - i));
}

/* Convert `value` to an unsigned integer of `width` bytes. Return false if it is not an int or is out of range. */
static inline bool as_unsigned(PyObject *value, size_t width, uint64_t *number)
{
    if (!PyLong_Check(value))
        return false;
    unsigned long converted = PyLong_AsUnsignedLong(value);
    if (converted == (unsigned long)-1 && PyErr_Occurred())
        return false;
    *number = converted;
    return width == 8 || *number >> 8 * width == 0;
}

/* A borrowed range of bytes. */
typedef struct {
    const uint8_t *ptr;
    size_t size;
} Span;

static inline bool as_bytes(PyObject *value, Span *span)
{
    if (!PyBytes_CheckExact(value))
        return false;
    *span = (Span){(const uint8_t *)PyBytes_AS_STRING(value), (size_t)PyBytes_GET_SIZE(value)};
    return true;
}

static inline bool as_ascii(PyObject *value, Span *span)
{
    if (!PyUnicode_Check(value) || !PyUnicode_IS_COMPACT_ASCII(value))
        return false;
    *span = (Span){PyUnicode_1BYTE_DATA(value), (size_t)PyUnicode_GET_LENGTH(value)};
    return true;
}

/* Consume and return the next `size` bytes, or NULL if fewer remain. All input is read through this bounds check. */
static inline const uint8_t *take(Span *span, uint64_t size)
{
    if (size > span->size)
        return NULL;
    const uint8_t *start = span->ptr;
    span->ptr += size;
    span->size -= size;
    return start;
}

static inline bool take_number(Span *span, size_t width, uint64_t *number)
{
    const uint8_t *start = take(span, width);
    if (start)
        *number = load_be(start, width);
    return start != NULL;
}

#endif
