/* MUNGE credentials with munged's defaults: AES-128, SHA-256 and no compression. The Python implementation
 * documents the format and handles all other credentials, including forged ones and those over MAX_SIZE bytes. */
#include "crypto.h"

#include <sys/random.h>
#include <unistd.h>

static const uint8_t HEADER[] = {3, 4, 5, 0}; /* version, cipher, MAC, compression */
static const char PREFIX[] = "MUNGE:";
static const char DIGITS[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

enum { REALM_POS = sizeof HEADER + 1, MAX_SIZE = 6144 };
enum { PREFIX_SIZE = sizeof PREFIX - 1, SALT_SIZE = 8, NUMBERS = 6, SERIAL_SIZE = 16, SERIAL_DIGITS = 22 };

typedef struct {
    size_t size;
    uint8_t bytes[MAX_SIZE];
} Buffer;

/* The header is followed by the size of the realm, the realm, the IV, the MAC and the inner part. */
static size_t realm_size(const Buffer *raw) { return raw->bytes[REALM_POS - 1]; }
static size_t iv_pos(const Buffer *raw) { return REALM_POS + realm_size(raw); }
static size_t mac_pos(const Buffer *raw) { return iv_pos(raw) + AES_BLOCK; }
static size_t inner_pos(const Buffer *raw) { return mac_pos(raw) + MAC_SIZE; }

/* Encode as base64: four characters for every group of up to three bytes. */
static void to_base64(Span from, uint8_t *to)
{
    for (; from.size; to += 4) {
        size_t width = Py_MIN(from.size, (size_t)3);
        uint64_t group = load_be(take(&from, width), width) << 8 * (3 - width);
        for (size_t i = 0; i < 4; i++)
            to[i] = i <= width ? (uint8_t)DIGITS[group >> 6 * (3 - i) & 63] : '=';
    }
}

/* Decode base64. Accept only the canonical form that `to_base64` produces. */
static bool from_base64(Span text, Buffer *raw)
{
    static uint8_t values[256]; /* value of each digit plus one; zero marks an invalid character */
    if (!values['A'])
        for (uint8_t i = 0; i < 64; i++)
            values[(uint8_t)DIGITS[i]] = i + 1;
    if (!text.size || text.size % 4 || text.size / 4 * 3 > MAX_SIZE)
        return false;
    size_t padding = text.ptr[text.size - 1] != '=' ? 0 : text.ptr[text.size - 2] != '=' ? 1 : 2;
    uint32_t group = 0;
    for (size_t pos = 0; pos < text.size; pos += 4) {
        group = 0;
        for (size_t i = pos; i < pos + 4; i++) {
            uint32_t value = i < text.size - padding ? values[text.ptr[i]] : 1;
            if (!value)
                return false;
            group = group << 6 | (value - 1);
        }
        store_be(raw->bytes + pos / 4 * 3, 3, group);
    }
    raw->size = text.size / 4 * 3 - padding;
    return (group & ((1u << 8 * padding) - 1)) == 0;
}

/* Decode "MUNGE:<base64>:" into `raw`. Require the default header and one or more whole blocks after the MAC. */
static bool unarmor(PyObject *credential, Buffer *raw)
{
    Span text;
    const uint8_t *prefix, *end;
    return as_ascii(credential, &text) && (prefix = take(&text, PREFIX_SIZE)) && !memcmp(prefix, PREFIX, PREFIX_SIZE) &&
           (end = memchr(text.ptr, ':', text.size)) && from_base64((Span){text.ptr, (size_t)(end - text.ptr)}, raw) &&
           raw->size > REALM_POS && raw->size > inner_pos(raw) && (raw->size - inner_pos(raw)) % AES_BLOCK == 0 &&
           !memcmp(raw->bytes, HEADER, sizeof HEADER);
}

static PyObject *armor(const Buffer *raw)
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

/* Encrypt or decrypt the inner part in place, with a key derived from the MAC. */
static bool crypt_inner(bool encrypt, Span cipher_key, Buffer *raw)
{
    uint8_t key[MAC_SIZE];
    return hmac_sha256(cipher_key, (Span){raw->bytes + mac_pos(raw), MAC_SIZE}, (Span){raw->bytes, 0}, key) &&
           aes_cbc(encrypt, key, raw->bytes + iv_pos(raw), raw->bytes + inner_pos(raw), raw->size - inner_pos(raw));
}

/* Set `inner` to the decrypted inner part without padding. Return whether the padding and the MAC are valid. */
static bool verify(Span mac_key, const Buffer *raw, Span *inner)
{
    uint8_t pad = raw->bytes[raw->size - 1], mac[MAC_SIZE];
    bool is_padded = pad >= 1 && pad <= AES_BLOCK;
    size_t padding = is_padded ? pad : 0;
    for (size_t i = 1; i <= padding; i++)
        is_padded &= raw->bytes[raw->size - i] == pad;
    *inner = (Span){raw->bytes + inner_pos(raw), raw->size - inner_pos(raw) - padding};
    return hmac_sha256(mac_key, (Span){raw->bytes, mac_pos(raw)}, *inner, mac) &&
           macs_equal(mac, raw->bytes + mac_pos(raw)) && is_padded;
}

FUNCTION(munge_open)
{
    Span cipher_key, mac_key, inner;
    Buffer raw;
    if (count != 3 || !as_bytes(args[0], &cipher_key) || !as_bytes(args[1], &mac_key) || !unarmor(args[2], &raw) ||
        !crypt_inner(false, cipher_key, &raw) || !verify(mac_key, &raw, &inner))
        return fall_back();
    uint64_t address_size, payload_size;
    const uint8_t *address, *numbers;
    if (!take(&inner, SALT_SIZE) || !take_number(&inner, 1, &address_size) || !(address = take(&inner, address_size)) ||
        !(numbers = take(&inner, 4 * NUMBERS)) || !take_number(&inner, 4, &payload_size) || payload_size != inner.size)
        return fall_back();
#define NUMBER(i) (unsigned long)load_be(numbers + 4 * (i), 4)
    return Py_BuildValue("kky#kkkky#y#y#(iii)", NUMBER(2), NUMBER(3), inner.ptr, (Py_ssize_t)inner.size, NUMBER(0),
                         NUMBER(1), NUMBER(4), NUMBER(5), address, (Py_ssize_t)address_size, raw.bytes + REALM_POS,
                         (Py_ssize_t)realm_size(&raw), raw.bytes + mac_pos(&raw), (Py_ssize_t)MAC_SIZE, HEADER[1],
                         HEADER[2], HEADER[3]);
}

FUNCTION(munge_serial)
{
    Buffer raw;
    uint8_t digits[SERIAL_DIGITS + 2];
    if (count != 1 || !unarmor(args[0], &raw))
        return fall_back();
    to_base64((Span){raw.bytes + mac_pos(&raw), SERIAL_SIZE}, digits);
    return PyUnicode_DecodeASCII((const char *)digits, SERIAL_DIGITS, NULL);
}

static bool append(Buffer *raw, const uint8_t *bytes, size_t size)
{
    if (size > MAX_SIZE - raw->size)
        return false;
    memcpy(raw->bytes + raw->size, bytes, size);
    raw->size += size;
    return true;
}

static bool append_number(Buffer *raw, size_t width, uint64_t number)
{
    uint8_t bytes[8];
    store_be(bytes, width, number);
    return number >> 8 * width == 0 && append(raw, bytes, width);
}

/* Write the header, the realm, the IV, a placeholder for the MAC and the salt. If `iv_and_salt` is None, get random
 * bytes from the kernel directly, because `os.urandom` would release the GIL. */
static bool write_preamble(Buffer *raw, Span realm, PyObject *iv_and_salt)
{
    uint8_t generated[AES_BLOCK + SALT_SIZE], zero_mac[MAC_SIZE] = {0};
    Span entropy = {generated, sizeof generated};
    bool has_entropy =
        iv_and_salt == Py_None ? getentropy(generated, sizeof generated) == 0 : as_bytes(iv_and_salt, &entropy);
    if (!has_entropy || entropy.size != sizeof generated)
        return false;
    raw->size = 0;
    return append(raw, HEADER, sizeof HEADER) && append_number(raw, 1, realm.size) &&
           append(raw, realm.ptr, realm.size) && append(raw, entropy.ptr, AES_BLOCK) &&
           append(raw, zero_mac, MAC_SIZE) && append(raw, entropy.ptr + AES_BLOCK, SALT_SIZE);
}

FUNCTION(munge_seal)
{
    Span cipher_key, mac_key, payload, address, realm;
    Buffer raw;
    uint64_t number;
    bool ok = count == 6 + NUMBERS && as_bytes(args[0], &cipher_key) && as_bytes(args[1], &mac_key) &&
                as_bytes(args[2], &payload) && as_bytes(args[3], &address) && as_bytes(args[4], &realm) &&
                write_preamble(&raw, realm, args[5]) &&
                append_number(&raw, 1, address.size) && append(&raw, address.ptr, address.size);
    for (int i = 0; ok && i < NUMBERS; i++)
        ok = as_unsigned(args[6 + i], 4, &number) && append_number(&raw, 4, number);
    if (!ok || !append_number(&raw, 4, payload.size) || !append(&raw, payload.ptr, payload.size))
        return fall_back();
    Span inner = {raw.bytes + inner_pos(&raw), raw.size - inner_pos(&raw)};
    uint8_t padding[AES_BLOCK], pad = (uint8_t)(AES_BLOCK - inner.size % AES_BLOCK);
    memset(padding, pad, sizeof padding);
    if (!hmac_sha256(mac_key, (Span){raw.bytes, mac_pos(&raw)}, inner, raw.bytes + mac_pos(&raw)) ||
        !append(&raw, padding, pad) || !crypt_inner(true, cipher_key, &raw))
        return fall_back();
    return armor(&raw);
}
