/* A program: the table of one record in one version as a flat row of steps, made by `protocol/native_compiler.py`.
 *
 * The same steps are read (unpack.c) and written (pack.c). A step moves one field, or skips steps; skips only go
 * forward. The step behind that of a list says what its elements are. A program can only name programs that were made
 * before it, so how deep it goes is known, and bounded, when it is made.
 */
#ifndef FLURM_PROGRAM_H
#define FLURM_PROGRAM_H

#include "core.h"

#define MOST_FIELDS 320
#define MOST_ARGUMENTS 4
#define DEEPEST 24
#define NO_VAL 0xfffffffeu
#define REAL_FACTOR 1e6

typedef enum {
    U8, U16, U32, U64, EPOCH, BOOLEAN, REAL, TEXT, MEMORY, REST,
    RECORD,  /* `with` is its program */
    CALL,    /* `with` is (read, write, the bytes of None or None): Python does it */
    LIST,    /* from here to REPEAT lists, whose `number` is the fewest bytes of an element */
    ARRAY16,
    ARRAY32,
    REPEAT,  /* `with` gives the count, or that and a text with a '1' for each element that is absent */
    IF,      /* skips `number` steps unless `with` gives something true */
    SKIP,
    OPERATIONS
} Operation;

typedef struct {
    Operation operation;
    uint16_t field;
    uint16_t length;                    /* steps that it takes up, with those of its elements */
    uint32_t number;
    uint16_t arity;
    uint16_t arguments[MOST_ARGUMENTS]; /* the fields that a function is called with */
    PyObject *with;                     /* borrowed from the program's `source`; as a function, None is identity */
} Step;

typedef struct {
    Py_ssize_t offset; /* of its slot in a record */
    PyObject *absent;  /* what it holds when it is not read, or what makes that; borrowed from `source` */
    bool is_made;
} Field;

typedef struct {
    PyObject_HEAD
    PyObject *source;     /* the arguments that it was made of: tuples, which keep alive what is borrowed here */
    PyTypeObject *record;
    PyObject *pause;
    Py_ssize_t field_count, step_count;
    Field *fields;
    Step *steps;
    int depth;
} Program;

/* The fields of the record that is at work: in `record` when it is written, in `values` when it is read. */
typedef struct {
    const Program *program;
    PyObject *record;
    PyObject **values;
} Scope;

PyObject *program_unpack(PyObject *self, PyObject *const *args, Py_ssize_t count);
PyObject *program_pack(PyObject *self, PyObject *record);

/* These give new references. `call` passes `first` and `second`, where not NULL, and then the step's arguments. */
PyObject *absent_value(const Field *field);
PyObject *call(const Scope *scope, const Step *step, PyObject *function, PyObject *first, PyObject *second);

/* The step that follows an IF or a SKIP. */
const Step *behind(const Scope *scope, const Step *step);
/* How many elements a REPEAT has, and which are absent; `absent` lives as long as the reference that is given. */
PyObject *repeats(const Scope *scope, const Step *step, uint64_t *count, Span *absent);

static inline bool is_absent(Span absent, uint64_t index)
{
    return index < absent.size && absent.at[index] == '1';
}

static inline PyObject *slot_of(PyObject *record, const Field *field)
{
    return *(PyObject **)((char *)record + field->offset);
}

/* Count work, and after some tenths of a millisecond of it call a Python function that does nothing: there other
 * threads get the interpreter, as they would under the Python codec. A long message must not cost a heartbeat. */
static inline bool worked(const Program *program, size_t *work, size_t steps)
{
    if ((*work += steps) < 8192)
        return true;
    *work = 0;
    PyObject *nothing = PyObject_CallNoArgs(program->pause);
    Py_XDECREF(nothing);
    return nothing != NULL;
}

#endif
