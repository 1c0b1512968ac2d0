/* MUNGE credentials as munged makes them by default: AES-128, SHA-256, no compression, no realm. `auth/munge.py` tells
 * the format, and takes care of every other credential, of those that are forged, and of those above LARGEST bytes. */
#include "crypto.h"

#include <sys/random.h>
#include <unistd.h>

static const uint8_t MEANS[] = {3, 4, 5, 0, 0}; /* version, cipher, MAC, compression, length of the realm */
static const char PREFIX[] = "MUNGE:";
static const char DIGITS[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

enum { IV_AT = sizeof MEANS, MAC_AT = IV_AT + AES_BLOCK, INNER_AT = MAC_AT + MAC_SIZE, LARGEST = 6144 };
enum { PREFIX_SIZE = sizeof PREFIX - 1, SALT = 8, NUMBERS = 6, SERIAL = 16, SERIAL_DIGITS = 22 };

typedef struct {
    size_t size;
    uint8_t bytes[LARGEST];
} Raw;

/* Writes four digits for every three bytes begun. */
static void to_base64(Span from, uint8_t *to)
{
    for (; from.size; to += 4) {
        size_t width = Py_MIN(from.size, (size_t)3);
        uint64_t group = load_big(take(&from, width), width) << 8 * (3 - width);
        for (size_t i = 0; i < 4; i++)
            to[i] = i <= width ? (uint8_t)DIGITS[group >> 6 * (3 - i) & 63] : '=';
    }
}

/* Only what `to_base64` would have written. */
static bool from_base64(Span text, Raw *raw)
{
    static uint8_t values[256]; /* of each digit, plus one */
    if (!values['A'])
        for (uint8_t i = 0; i < 64; i++)
            values[(uint8_t)DIGITS[i]] = i + 1;
    if (!text.size || text.size % 4 || text.size / 4 * 3 > LARGEST)
        return false;
    size_t padding = text.at[text.size - 1] != '=' ? 0 : text.at[text.size - 2] != '=' ? 1 : 2;
    uint32_t group = 0;
    for (size_t at = 0; at < text.size; at += 4) {
        group = 0;
        for (size_t i = at; i < at + 4; i++) {
            uint32_t value = i < text.size - padding ? values[text.at[i]] : 1;
            if (!value)
                return false;
            group = group << 6 | (value - 1);
        }
        store_big(raw->bytes + at / 4 * 3, 3, group);
    }
    raw->size = text.size / 4 * 3 - padding;
    return (group & ((1u << 8 * padding) - 1)) == 0;
}

/* The bytes of a credential with the usual means and at least one whole block behind its MAC. */
static bool unarmor(PyObject *credential, Raw *raw)
{
    Span text;
    const uint8_t *prefix, *end;
    return as_ascii(credential, &text) && (prefix = take(&text, PREFIX_SIZE)) && !memcmp(prefix, PREFIX, PREFIX_SIZE) &&
           (end = memchr(text.at, ':', text.size)) && from_base64((Span){text.at, (size_t)(end - text.at)}, raw) &&
           raw->size > INNER_AT && (raw->size - INNER_AT) % AES_BLOCK == 0 && !memcmp(raw->bytes, MEANS, sizeof MEANS);
}

static PyObject *armored(const Raw *raw)
{
    size_t size = PREFIX_SIZE + (raw->size + 2) / 3 * 4 + 1;
    PyObject *credential = PyUnicode_New((Py_ssize_t)size, 127);
    if (credential) {
        uint8_t *text = PyUnicode_1BYTE_DATA(credential);
        memcpy(text, PREFIX, PREFIX_SIZE);
        to_base64((Span){raw->bytes, raw->size}, text + PREFIX_SIZE);
        text[size - 1] = ':';
    }
    return credential;
}

/* Encrypt or decrypt the inner part, with the key that follows from the MAC. */
static bool crypt_inner(bool encrypt, Span cipher_key, Raw *raw)
{
    uint8_t key[MAC_SIZE];
    return hmac_sha256(cipher_key, (Span){raw->bytes + MAC_AT, MAC_SIZE}, (Span){raw->bytes, 0}, key) &&
           aes_cbc(encrypt, key, raw->bytes + IV_AT, raw->bytes + INNER_AT, raw->size - INNER_AT);
}

/* The inner part, where padding and MAC are right. */
static bool verify(Span mac_key, const Raw *raw, Span *inner)
{
    uint8_t pad = raw->bytes[raw->size - 1], mac[MAC_SIZE];
    bool is_padded = pad >= 1 && pad <= AES_BLOCK;
    size_t padding = is_padded ? pad : 0;
    for (size_t i = 1; i <= padding; i++)
        is_padded &= raw->bytes[raw->size - i] == pad;
    *inner = (Span){raw->bytes + INNER_AT, raw->size - INNER_AT - padding};
    return hmac_sha256(mac_key, (Span){raw->bytes, MAC_AT}, *inner, mac) && same_mac(mac, raw->bytes + MAC_AT) &&
           is_padded;
}

FUNCTION(munge_open)
{
    Span cipher_key, mac_key, inner;
    Raw raw;
    if (count != 3 || !as_bytes(args[0], &cipher_key) || !as_bytes(args[1], &mac_key) || !unarmor(args[2], &raw) ||
        !crypt_inner(false, cipher_key, &raw) || !verify(mac_key, &raw, &inner))
        return declined();
    uint64_t address_size, payload_size;
    const uint8_t *address, *numbers;
    if (!take(&inner, SALT) || !take_number(&inner, 1, &address_size) || !(address = take(&inner, address_size)) ||
        !(numbers = take(&inner, 4 * NUMBERS)) || !take_number(&inner, 4, &payload_size) || payload_size != inner.size)
        return declined();
#define NUMBER(i) (unsigned long)load_big(numbers + 4 * (i), 4)
    return Py_BuildValue("kky#kkkky#yy#(iii)", NUMBER(2), NUMBER(3), inner.at, (Py_ssize_t)inner.size, NUMBER(0),
                         NUMBER(1), NUMBER(4), NUMBER(5), address, (Py_ssize_t)address_size, "", raw.bytes + MAC_AT,
                         (Py_ssize_t)MAC_SIZE, MEANS[1], MEANS[2], MEANS[3]);
}

FUNCTION(munge_serial)
{
    Raw raw;
    uint8_t digits[SERIAL_DIGITS + 2];
    if (count != 1 || !unarmor(args[0], &raw))
        return declined();
    to_base64((Span){raw.bytes + MAC_AT, SERIAL}, digits);
    return PyUnicode_DecodeASCII((const char *)digits, SERIAL_DIGITS, NULL);
}

static bool append(Raw *raw, const uint8_t *bytes, size_t size)
{
    if (size > LARGEST - raw->size)
        return false;
    memcpy(raw->bytes + raw->size, bytes, size);
    raw->size += size;
    return true;
}

static bool append_number(Raw *raw, size_t width, uint64_t number)
{
    uint8_t bytes[8];
    store_big(bytes, width, number);
    return number >> 8 * width == 0 && append(raw, bytes, width);
}

/* All up to the salt. Without `given` the kernel is asked here, as `os.urandom` would hand the interpreter on. */
static bool begin(Raw *raw, PyObject *given)
{
    uint8_t fresh[AES_BLOCK + SALT], no_mac[MAC_SIZE] = {0};
    Span noise = {fresh, sizeof fresh};
    bool has_noise = given == Py_None ? getentropy(fresh, sizeof fresh) == 0 : as_bytes(given, &noise);
    if (!has_noise || noise.size != sizeof fresh)
        return false;
    raw->size = 0;
    return append(raw, MEANS, sizeof MEANS) && append(raw, noise.at, AES_BLOCK) && append(raw, no_mac, MAC_SIZE) &&
           append(raw, noise.at + AES_BLOCK, SALT);
}

FUNCTION(munge_seal)
{
    Span cipher_key, mac_key, payload, address;
    Raw raw;
    uint64_t number;
    bool fits = count == 5 + NUMBERS && as_bytes(args[0], &cipher_key) && as_bytes(args[1], &mac_key) &&
                as_bytes(args[2], &payload) && as_bytes(args[3], &address) && begin(&raw, args[4]) &&
                append_number(&raw, 1, address.size) && append(&raw, address.at, address.size);
    for (int i = 0; fits && i < NUMBERS; i++)
        fits = as_unsigned(args[5 + i], 4, &number) && append_number(&raw, 4, number);
    if (!fits || !append_number(&raw, 4, payload.size) || !append(&raw, payload.at, payload.size))
        return declined();
    Span inner = {raw.bytes + INNER_AT, raw.size - INNER_AT};
    uint8_t padding[AES_BLOCK], pad = (uint8_t)(AES_BLOCK - inner.size % AES_BLOCK);
    memset(padding, pad, sizeof padding);
    if (!hmac_sha256(mac_key, (Span){raw.bytes, MAC_AT}, inner, raw.bytes + MAC_AT) || !append(&raw, padding, pad) ||
        !crypt_inner(true, cipher_key, &raw))
        return declined();
    return armored(&raw);
}
