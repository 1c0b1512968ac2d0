/* Codec programs: the wire layout of one record type in one protocol version, compiled to a flat array of steps.
 *
 * `protocol/native_compiler.py` generates the steps. The decoder (unpack.c) and the encoder (pack.c) interpret the
 * same program. A step either transfers one field or jumps forward. A list step is followed by the step for its
 * elements. A program can refer only to programs created earlier, so its nesting depth is known and checked at
 * construction.
 */
#ifndef FLURM_PROGRAM_H
#define FLURM_PROGRAM_H

#include "core.h"

#define MAX_FIELDS 320
#define MAX_ARGUMENTS 4
#define MAX_DEPTH 24
#define NO_VAL 0xfffffffeu
#define REAL_FACTOR 1e6

typedef enum {
    U8, U16, U32, U64, EPOCH, BOOLEAN, REAL, TEXT, MEMORY, REST,
    RECORD,  /* `operand` is the nested record's program */
    CALL,    /* handled in Python; `operand` is (read, write, the encoding of None or None) */
    LIST,    /* LIST through REPEAT are lists; `number` is the minimum size of an element in bytes */
    ARRAY16,
    ARRAY32,
    REPEAT,  /* `operand` returns the count, or (count, a string with a '1' for each absent element) */
    IF,      /* skips `number` steps unless `operand` returns a true value */
    SKIP,
    OPERATION_COUNT
} Operation;

typedef struct {
    Operation operation;
    uint16_t field;
    uint16_t length;                    /* number of steps occupied, including those for list elements */
    uint32_t number;
    uint16_t arity;
    uint16_t arguments[MAX_ARGUMENTS];  /* indexes of the fields passed to the operand function */
    PyObject *operand;                  /* borrowed from the program's `source`; None is the identity function */
} Step;

typedef struct {
    Py_ssize_t offset; /* offset of the field's slot in a record */
    PyObject *absent;  /* default for a field that is not on the wire, or its factory; borrowed from `source` */
    bool is_factory;
} Field;

typedef struct {
    PyObject_HEAD
    PyObject *source;     /* the constructor's arguments; these tuples keep the borrowed references alive */
    PyTypeObject *record;
    PyObject *pause;
    Py_ssize_t field_count, step_count;
    Field *fields;
    Step *steps;
    int depth;
} Program;

/* The record being processed. Its fields are in `record` when encoding and in `values` when decoding. */
typedef struct {
    const Program *program;
    PyObject *record;
    PyObject **values;
} Scope;

PyObject *program_unpack(PyObject *self, PyObject *const *args, Py_ssize_t count);
PyObject *program_pack(PyObject *self, PyObject *record);

/* Both return new references. `invoke` passes `first` and `second` (unless NULL), then the step's arguments. */
PyObject *default_value(const Field *field);
PyObject *invoke(const Scope *scope, const Step *step, PyObject *function, PyObject *first, PyObject *second);

/* Evaluate an IF or SKIP step. Return the next step to execute, or NULL on failure. */
const Step *eval_branch(const Scope *scope, const Step *step);
/* Evaluate a REPEAT step into its element count and its mask of absent elements. Return a new reference that keeps
 * `absent` valid, or NULL on failure. */
PyObject *eval_repeat(const Scope *scope, const Step *step, uint64_t *count, Span *absent);

static inline bool is_absent(Span absent, uint64_t index)
{
    return index < absent.size && absent.ptr[index] == '1';
}

static inline PyObject *get_slot(PyObject *record, const Field *field)
{
    return *(PyObject **)((char *)record + field->offset);
}

/* Add `steps` to the work counter and, every few tenths of a millisecond, call an empty Python function. The call
 * lets other threads take the GIL, as the Python codec would, so that a long message does not delay heartbeats.
 * Return false if the call raises. */
static inline bool maybe_yield(const Program *program, size_t *work, size_t steps)
{
    if ((*work += steps) < 8192)
        return true;
    *work = 0;
    PyObject *result = PyObject_CallNoArgs(program->pause);
    Py_XDECREF(result);
    return result != NULL;
}

#endif
