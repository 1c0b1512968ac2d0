/* KangarooTwelve (KT128 of RFC 9861) as frames need it: 32 bytes over a body, customized by the message's number.
 *
 * Input of more than one chunk is a tree: every further chunk is hashed alone, and those hashes follow the first chunk.
 * Where the processor has AVX2, four chunks are hashed side by side.
 */
#include "core.h"

enum { RATE = 168, CHUNK = 8192, DIGEST = 32, SUFFIX = 4, LONG_BODY = 1 << 18 };
enum { ONLY_NODE = 0x07, LEAF = 0x0b, FINAL_NODE = 0x06 };

static const uint64_t ROUND_CONSTANTS[12] = {
    0x000000008000808b, 0x800000000000008b, 0x8000000000008089, 0x8000000000008003,
    0x8000000000008002, 0x8000000000000080, 0x000000000000800a, 0x800000008000000a,
    0x8000000080008081, 0x8000000000008080, 0x0000000080000001, 0x8000000080008008,
};
static const int ROTATIONS[25] = {
    0, 1, 62, 28, 27, 36, 44, 6, 55, 20, 3, 10, 43, 25, 39, 41, 45, 15, 21, 8, 18, 2, 61, 56, 14,
};

#define ROTATED(lane, by) ((lane) << (by) | (lane) >> (-(by) & 63))
#define FIVE(i) _Pragma("GCC unroll 5") for (int i = 0; i < 5; i++)

/* One round of Keccak-p[1600] from the lanes `a` to the lanes `to`, row by row; lanes are numbers or vectors. */
#define ROUND(Lane, a, to, constant)                                                 \
    do {                                                                             \
        Lane column[5], theta[5], row[5];                                            \
        FIVE(x) column[x] = a[x] ^ a[x + 5] ^ a[x + 10] ^ a[x + 15] ^ a[x + 20];     \
        FIVE(x) theta[x] = column[(x + 4) % 5] ^ ROTATED(column[(x + 1) % 5], 1);    \
        FIVE(y) {                                                                    \
            FIVE(x) {                                                                \
                int from = (x + 3 * y) % 5 + 5 * x;                                  \
                row[x] = ROTATED(a[from] ^ theta[from % 5], ROTATIONS[from]);        \
            }                                                                        \
            FIVE(x) to[x + 5 * y] = row[x] ^ (~row[(x + 1) % 5] & row[(x + 2) % 5]); \
        }                                                                            \
        to[0] ^= constant;                                                           \
    } while (0)

#define PERMUTE(Lane, lanes)                                   \
    for (int done = 0; done < 12; done += 2) {                 \
        Lane other[25];                                        \
        ROUND(Lane, lanes, other, ROUND_CONSTANTS[done]);      \
        ROUND(Lane, other, lanes, ROUND_CONSTANTS[done + 1]);  \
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

/* The next chunk of the body and the suffix behind it. */
static void absorb_chunk(Sponge *sponge, Span *body, Span *suffix)
{
    size_t of_body = Py_MIN(body->size, (size_t)CHUNK), of_suffix = Py_MIN(suffix->size, CHUNK - of_body);
    absorb(sponge, take(body, of_body), of_body);
    absorb(sponge, take(suffix, of_suffix), of_suffix);
}

#ifdef __x86_64__
typedef uint64_t Four __attribute__((vector_size(32)));

__attribute__((target("avx2"))) static void absorb_four_leaves(Sponge *final, const uint8_t *chunks)
{
    Four lanes[25] = {{0}};
    for (size_t at = 0; at < CHUNK;) {
        size_t lane = 0;
        for (; lane < RATE / 8 && at < CHUNK; lane++, at += 8)
            lanes[lane] ^= (Four){load_lane(chunks + at), load_lane(chunks + CHUNK + at),
                                  load_lane(chunks + 2 * CHUNK + at), load_lane(chunks + 3 * CHUNK + at)};
        if (at == CHUNK) { /* a chunk ends inside a block */
            lanes[lane] ^= (uint64_t)LEAF;
            lanes[RATE / 8 - 1] ^= (uint64_t)1 << 63;
        }
        PERMUTE(Four, lanes)
    }
    for (int leaf = 0; leaf < 4; leaf++) {
        uint64_t digest[] = {lanes[0][leaf], lanes[1][leaf], lanes[2][leaf], lanes[3][leaf]};
        absorb(final, (const uint8_t *)digest, DIGEST);
    }
}
#endif

static void hash(Span body, Span suffix, uint8_t digest[DIGEST])
{
    Sponge final = {{0}, 0};
    uint64_t leaves = (body.size + suffix.size - 1) / CHUNK;
    absorb_chunk(&final, &body, &suffix);
    if (leaves) {
        absorb(&final, (const uint8_t[8]){3}, 8);
#ifdef __x86_64__
        while (body.size >= 4 * CHUNK && __builtin_cpu_supports("avx2"))
            absorb_four_leaves(&final, take(&body, 4 * CHUNK));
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
        store_big(number, width, leaves);
        absorb(&final, number, width);
        absorb(&final, (const uint8_t[]){width, 0xff, 0xff}, 3);
    }
    finish(&final, leaves ? FINAL_NODE : ONLY_NODE, digest);
}

FUNCTION(k12)
{
    uint64_t number;
    Span body;
    if (count != 2 || !as_unsigned(args[0], 2, &number) || !as_bytes(args[1], &body))
        return declined();
    uint8_t suffix[SUFFIX] = {0, 0, 2, 1}, digest[DIGEST]; /* the number, its length, the length of that */
    store_big(suffix, 2, number);
    PyThreadState *released = body.size >= LONG_BODY ? PyEval_SaveThread() : NULL;
    hash(body, (Span){suffix, SUFFIX}, digest);
    if (released)
        PyEval_RestoreThread(released);
    return PyBytes_FromStringAndSize((const char *)digest, DIGEST);
}
