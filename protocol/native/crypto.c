/* libcrypto, found while the program runs: building needs no header of OpenSSL's, and a wheel carries no copy of it.
 *
 * Only functions are used whose arguments are opaque and the same from OpenSSL 1.1 on. There is one context of each
 * kind, since making one costs more than a credential; the interpreter's lock, never released here, guards them.
 */
#include "crypto.h"

#include <dlfcn.h>

static struct {
    void *(*EVP_MD_CTX_new)(void);
    const void *(*EVP_sha256)(void);
    int (*EVP_DigestInit_ex)(void *context, const void *kind, void *engine);
    int (*EVP_DigestUpdate)(void *context, const void *bytes, size_t size);
    int (*EVP_DigestFinal_ex)(void *context, uint8_t *digest, unsigned *size);
    void *(*EVP_CIPHER_CTX_new)(void);
    const void *(*EVP_aes_128_cbc)(void);
    int (*EVP_CipherInit_ex)(void *context, const void *kind, void *engine, const uint8_t *key, const uint8_t *iv, int);
    int (*EVP_CIPHER_CTX_set_padding)(void *context, int padded);
    int (*EVP_CipherUpdate)(void *context, uint8_t *out, int *written, const uint8_t *in, int size);
    int (*CRYPTO_memcmp)(const void *one, const void *other, size_t size);
} lib;
static void *hasher, *cipher;
static bool is_ready;

#define FOUND(name) (*(void **)&lib.name = dlsym(library, #name))

static bool find_functions(void *library)
{
    return FOUND(EVP_MD_CTX_new) && FOUND(EVP_sha256) && FOUND(EVP_DigestInit_ex) && FOUND(EVP_DigestUpdate) &&
           FOUND(EVP_DigestFinal_ex) && FOUND(EVP_CIPHER_CTX_new) && FOUND(EVP_aes_128_cbc) &&
           FOUND(EVP_CipherInit_ex) && FOUND(EVP_CIPHER_CTX_set_padding) && FOUND(EVP_CipherUpdate) &&
           FOUND(CRYPTO_memcmp);
}

static bool make_contexts(void)
{
    return (hasher = lib.EVP_MD_CTX_new()) && lib.EVP_DigestInit_ex(hasher, lib.EVP_sha256(), NULL) == 1 &&
           (cipher = lib.EVP_CIPHER_CTX_new()) &&
           lib.EVP_CipherInit_ex(cipher, lib.EVP_aes_128_cbc(), NULL, NULL, NULL, 1) == 1;
}

FUNCTION(use_libcrypto)
{
    if (!is_ready && count == 1 && PyBytes_Check(args[0])) {
        void *library = dlopen(PyBytes_AS_STRING(args[0]), RTLD_NOW | RTLD_LOCAL);
        is_ready = library && find_functions(library) && make_contexts();
    }
    return PyBool_FromLong(is_ready);
}

/* One of the two hashes of an HMAC (RFC 2104). */
static bool keyed_hash(Span key, uint8_t pad, Span first, Span second, uint8_t digest[MAC_SIZE])
{
    uint8_t block[64];
    if (key.size > sizeof block)
        return false;
    memset(block, pad, sizeof block);
    for (size_t i = 0; i < key.size; i++)
        block[i] ^= key.at[i];
    return lib.EVP_DigestInit_ex(hasher, NULL, NULL) == 1 && lib.EVP_DigestUpdate(hasher, block, sizeof block) == 1 &&
           lib.EVP_DigestUpdate(hasher, first.at, first.size) == 1 &&
           lib.EVP_DigestUpdate(hasher, second.at, second.size) == 1 &&
           lib.EVP_DigestFinal_ex(hasher, digest, NULL) == 1;
}

bool hmac_sha256(Span key, Span first, Span second, uint8_t mac[MAC_SIZE])
{
    uint8_t inner[MAC_SIZE];
    return is_ready && keyed_hash(key, 0x36, first, second, inner) &&
           keyed_hash(key, 0x5c, (Span){inner, MAC_SIZE}, (Span){inner, 0}, mac);
}

bool aes_cbc(bool encrypt, const uint8_t key[AES_BLOCK], const uint8_t iv[AES_BLOCK], uint8_t *blocks, size_t size)
{
    int written;
    return is_ready && size <= INT_MAX && lib.EVP_CipherInit_ex(cipher, NULL, NULL, key, iv, encrypt) == 1 &&
           lib.EVP_CIPHER_CTX_set_padding(cipher, 0) == 1 &&
           lib.EVP_CipherUpdate(cipher, blocks, &written, blocks, (int)size) == 1 && (size_t)written == size;
}

bool same_mac(const uint8_t one[MAC_SIZE], const uint8_t other[MAC_SIZE])
{
    return is_ready && lib.CRYPTO_memcmp(one, other, MAC_SIZE) == 0;
}
