/* KangarooTwelve (KT128, RFC 9861): a 32-byte digest of a message body, customized with the message type.
 *
 * Input longer than one chunk is hashed as a tree: each further chunk is hashed separately, and those digests are
 * appended to the first chunk. With AVX2, four chunks are hashed in parallel.
 */
#include "core.h"

enum { RATE = 168, CHUNK = 8192, DIGEST = 32, SUFFIX = 4, RELEASE_GIL_SIZE = 1 << 18 };
enum { SINGLE_NODE = 0x07, LEAF = 0x0b, FINAL_NODE = 0x06 };

static const uint64_t ROUND_CONSTANTS[12] = {
    0x000000008000808b, 0x800000000000008b, 0x8000000000008089, 0x8000000000008003,
    0x8000000000008002, 0x8000000000000080, 0x000000000000800a, 0x800000008000000a,
    0x8000000080008081, 0x8000000000008080, 0x0000000080000001, 0x8000000080008008,
};
static const int ROTATIONS[25] = {
    0, 1, 62, 28, 27, 36, 44, 6, 55, 20, 3, 10, 43, 25, 39, 41, 45, 15, 21, 8, 18, 2, 61, 56, 14,
};

#define ROTATE(lane, bits) ((lane) << (bits) | (lane) >> (-(bits) & 63))
#define FOR_5(i) _Pragma("GCC unroll 5") for (int i = 0; i < 5; i++)

/* Apply one round of Keccak-p[1600] to the lanes `a`, writing `to` row by row. A lane is an integer or a vector. */
#define ROUND(Lane, a, to, constant)                                                  \
    do {                                                                              \
        Lane column[5], theta[5], row[5];                                             \
        FOR_5(x) column[x] = a[x] ^ a[x + 5] ^ a[x + 10] ^ a[x + 15] ^ a[x + 20];     \
        FOR_5(x) theta[x] = column[(x + 4) % 5] ^ ROTATE(column[(x + 1) % 5], 1);     \
        FOR_5(y) {                                                                    \
            FOR_5(x) {                                                                \
                int from = (x + 3 * y) % 5 + 5 * x;                                   \
                row[x] = ROTATE(a[from] ^ theta[from % 5], ROTATIONS[from]);          \
            }                                                                         \
            FOR_5(x) to[x + 5 * y] = row[x] ^ (~row[(x + 1) % 5] & row[(x + 2) % 5]); \
        }                                                                             \
        to[0] ^= constant;                                                            \
    } while (0)

#define PERMUTE(Lane, lanes)                                     \
    for (int round = 0; round < 12; round += 2) {                \
        Lane scratch[25];                                        \
        ROUND(Lane, lanes, scratch, ROUND_CONSTANTS[round]);     \
        ROUND(Lane, scratch, lanes, ROUND_CONSTANTS[round + 1]); \
    }

typedef struct {
    uint64_t lanes[25];
    size_t filled;
} Sponge;

static void permute(Sponge *sponge)
{
    PERMUTE(uint64_t, sponge->lanes)
    sponge->filled = 0;
}

static inline uint64_t load_lane(const uint8_t *from)
{
    uint64_t lane;
    memcpy(&lane, from, sizeof lane);
    return PY_LITTLE_ENDIAN ? lane : __builtin_bswap64(lane);
}

static void absorb(Sponge *sponge, const uint8_t *bytes, size_t size)
{
    while (size) {
        size_t width = size >= 8 && sponge->filled % 8 == 0 ? 8 : 1;
        uint64_t bits = width == 8 ? load_lane(bytes) : (uint64_t)*bytes << 8 * (sponge->filled % 8);
        sponge->lanes[sponge->filled / 8] ^= bits;
        bytes += width;
        size -= width;
        if ((sponge->filled += width) == RATE)
            permute(sponge);
    }
}

static void finish(Sponge *sponge, uint8_t domain, uint8_t digest[DIGEST])
{
    sponge->lanes[sponge->filled / 8] ^= (uint64_t)domain << 8 * (sponge->filled % 8);
    sponge->lanes[RATE / 8 - 1] ^= 1ull << 63;
    permute(sponge);
    for (int i = 0; i < DIGEST; i++)
        digest[i] = (uint8_t)(sponge->lanes[i / 8] >> 8 * (i % 8));
}

/* The unread part of a body, which is one bytes object or a tuple of tuples of them. All are immutable and kept alive
 * by the caller, so they can be read without the GIL. */
typedef struct {
    size_t size;
    Span piece;
    PyObject *groups;
    Py_ssize_t group, index; /* where the next piece is */
    uint8_t *buffer;         /* room for four chunks, for reads that span pieces */
} Body;

/* Add the sizes of all pieces to the body's size. Return false if an item has the wrong type. */
static bool measure(Body *body)
{
    for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(body->groups); i++) {
        PyObject *group = PyTuple_GET_ITEM(body->groups, i);
        if (!PyTuple_CheckExact(group))
            return false;
        Span piece;
        for (Py_ssize_t j = 0; j < PyTuple_GET_SIZE(group); j++)
            if (!as_bytes(PyTuple_GET_ITEM(group, j), &piece) || (body->size += piece.size) > PY_SSIZE_T_MAX)
                return false;
    }
    return true;
}

/* Consume and return the next `size` bytes: at most four chunks, and no more than the body has left. */
static const uint8_t *read_body(Body *body, size_t size)
{
    body->size -= size;
    if (size <= body->piece.size)
        return take(&body->piece, size);
    for (size_t filled = 0; filled < size;) {
        while (!body->piece.size) {
            PyObject *group = PyTuple_GET_ITEM(body->groups, body->group);
            if (body->index < PyTuple_GET_SIZE(group)) {
                as_bytes(PyTuple_GET_ITEM(group, body->index), &body->piece);
                body->index++;
            } else {
                body->group++;
                body->index = 0;
            }
        }
        size_t part = Py_MIN(size - filled, body->piece.size);
        memcpy(body->buffer + filled, take(&body->piece, part), part);
        filled += part;
    }
    return body->buffer;
}

/* Absorb the next chunk of the concatenation of `body` and `suffix`. */
static void absorb_chunk(Sponge *sponge, Body *body, Span *suffix)
{
    size_t body_size = Py_MIN(body->size, (size_t)CHUNK), suffix_size = Py_MIN(suffix->size, CHUNK - body_size);
    absorb(sponge, read_body(body, body_size), body_size);
    absorb(sponge, take(suffix, suffix_size), suffix_size);
}

#ifdef __x86_64__
typedef uint64_t Vec4 __attribute__((vector_size(32)));

__attribute__((target("avx2"))) static void absorb_four_leaves(Sponge *final, const uint8_t *chunks)
{
    Vec4 lanes[25] = {{0}};
    for (size_t pos = 0; pos < CHUNK;) {
        size_t lane = 0;
        for (; lane < RATE / 8 && pos < CHUNK; lane++, pos += 8)
            lanes[lane] ^= (Vec4){load_lane(chunks + pos), load_lane(chunks + CHUNK + pos),
                                  load_lane(chunks + 2 * CHUNK + pos), load_lane(chunks + 3 * CHUNK + pos)};
        if (pos == CHUNK) { /* a chunk ends inside a block */
            lanes[lane] ^= (uint64_t)LEAF;
            lanes[RATE / 8 - 1] ^= (uint64_t)1 << 63;
        }
        PERMUTE(Vec4, lanes)
    }
    for (int leaf = 0; leaf < 4; leaf++) {
        uint64_t digest[] = {lanes[0][leaf], lanes[1][leaf], lanes[2][leaf], lanes[3][leaf]};
        absorb(final, (const uint8_t *)digest, DIGEST);
    }
}
#endif

static void hash(Body body, Span suffix, uint8_t digest[DIGEST])
{
    Sponge final = {{0}, 0};
    uint64_t leaves = (body.size + suffix.size - 1) / CHUNK;
    absorb_chunk(&final, &body, &suffix);
    if (leaves) {
        absorb(&final, (const uint8_t[8]){3}, 8);
#ifdef __x86_64__
        while (body.size >= 4 * CHUNK && __builtin_cpu_supports("avx2"))
            absorb_four_leaves(&final, read_body(&body, 4 * CHUNK));
#endif
        while (suffix.size) {
            Sponge leaf = {{0}, 0};
            absorb_chunk(&leaf, &body, &suffix);
            finish(&leaf, LEAF, digest);
            absorb(&final, digest, DIGEST);
        }
        uint8_t number[8], width = 1;
        while (width < 8 && leaves >> 8 * width)
            width++;
        store_be(number, width, leaves);
        absorb(&final, number, width);
        absorb(&final, (const uint8_t[]){width, 0xff, 0xff}, 3);
    }
    finish(&final, leaves ? FINAL_NODE : SINGLE_NODE, digest);
}

FUNCTION(k12)
{
    uint64_t number;
    uint8_t buffer[4 * CHUNK];
    Body body = {.piece = {buffer, 0}, .buffer = buffer};
    if (count != 2 || !as_unsigned(args[0], 2, &number))
        return fall_back();
    if (PyTuple_CheckExact(args[1]))
        body.groups = args[1];
    else if (as_bytes(args[1], &body.piece))
        body.size = body.piece.size;
    else
        return fall_back();
    uint8_t suffix[SUFFIX] = {0, 0, 2, 1}, digest[DIGEST]; /* message type, then length_encode(2) */
    store_be(suffix, 2, number);
    PyThreadState *thread_state = body.groups || body.size >= RELEASE_GIL_SIZE ? PyEval_SaveThread() : NULL;
    bool is_valid = !body.groups || measure(&body);
    if (is_valid)
        hash(body, (Span){suffix, SUFFIX}, digest);
    if (thread_state)
        PyEval_RestoreThread(thread_state);
    return is_valid ? PyBytes_FromStringAndSize((const char *)digest, DIGEST) : fall_back();
}
