/* What the files of the native core share. `_core.pyi` says what Python sees of them.
 *
 * One rule holds everywhere: the core does what is plainly in order and declines the rest, by giving None. It has no
 * error of its own to tell; Python then does the same work and finds the words. Inside, NULL or false means "declined",
 * with or without an exception set, and `declined` at the border sorts that out.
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

/* None, for Python to try; what is no Exception, such as KeyboardInterrupt, goes on. */
static inline PyObject *declined(void)
{
    if (PyErr_Occurred() && !PyErr_ExceptionMatches(PyExc_Exception))
        return NULL;
    PyErr_Clear();
    Py_RETURN_NONE;
}

static inline uint64_t load_big(const uint8_t *from, size_t width)
{
    uint64_t number = 0;
    for (size_t i = 0; i < width; i++)
        number = number << 8 | from[i];
    return number;
}

static inline void store_big(uint8_t *to, size_t width, uint64_t number)
{
    for (size_t i = 0; i < width; i++)
        to[i] = (uint8_t)(number >> 8 * (width - 1 - i));
}

/* Whether `value` is an integer that fits into `width` bytes without a sign. */
static inline bool as_unsigned(PyObject *value, size_t width, uint64_t *number)
{
    if (!PyLong_Check(value))
        return false;
    unsigned long found = PyLong_AsUnsignedLong(value);
    if (found == (unsigned long)-1 && PyErr_Occurred())
        return false;
    *number = found;
    return width == 8 || *number >> 8 * width == 0;
}

/* Bytes that somebody else owns. */
typedef struct {
    const uint8_t *at;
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

/* The next `size` bytes, cut off the span; NULL where it has fewer. All input is read through this. */
static inline const uint8_t *take(Span *span, uint64_t size)
{
    if (size > span->size)
        return NULL;
    const uint8_t *taken = span->at;
    span->at += size;
    span->size -= size;
    return taken;
}

static inline bool take_number(Span *span, size_t width, uint64_t *number)
{
    const uint8_t *taken = take(span, width);
    if (taken)
        *number = load_big(taken, width);
    return taken != NULL;
}

#endif
