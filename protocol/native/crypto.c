/* Run-time binding to libcrypto, so that the build needs no OpenSSL headers and the wheel does not bundle it.
 *
 * Only functions with opaque arguments that are stable since OpenSSL 1.1 are used. One digest context and one cipher
 * context are reused, because creating a context costs more than processing a credential. The GIL, which this file
 * never releases, protects them.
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
    int (*CRYPTO_memcmp)(const void *a, const void *b, size_t size);
} lib;
static void *hasher, *cipher;
static bool is_ready;

#define RESOLVE(name) (*(void **)&lib.name = dlsym(library, #name))

static bool resolve_functions(void *library)
{
    return RESOLVE(EVP_MD_CTX_new) && RESOLVE(EVP_sha256) && RESOLVE(EVP_DigestInit_ex) && RESOLVE(EVP_DigestUpdate) &&
           RESOLVE(EVP_DigestFinal_ex) && RESOLVE(EVP_CIPHER_CTX_new) && RESOLVE(EVP_aes_128_cbc) &&
           RESOLVE(EVP_CipherInit_ex) && RESOLVE(EVP_CIPHER_CTX_set_padding) && RESOLVE(EVP_CipherUpdate) &&
           RESOLVE(CRYPTO_memcmp);
}

static bool create_contexts(void)
{
    return (hasher = lib.EVP_MD_CTX_new()) && lib.EVP_DigestInit_ex(hasher, lib.EVP_sha256(), NULL) == 1 &&
           (cipher = lib.EVP_CIPHER_CTX_new()) &&
           lib.EVP_CipherInit_ex(cipher, lib.EVP_aes_128_cbc(), NULL, NULL, NULL, 1) == 1;
}

FUNCTION(use_libcrypto)
{
    if (!is_ready && count == 1 && PyBytes_Check(args[0])) {
        void *library = dlopen(PyBytes_AS_STRING(args[0]), RTLD_NOW | RTLD_LOCAL);
        is_ready = library && resolve_functions(library) && create_contexts();
    }
    return PyBool_FromLong(is_ready);
}

/* Compute the inner or the outer hash of an HMAC (RFC 2104), depending on `pad`. */
static bool keyed_hash(Span key, uint8_t pad, Span first, Span second, uint8_t digest[MAC_SIZE])
{
    uint8_t block[64];
    if (key.size > sizeof block)
        return false;
    memset(block, pad, sizeof block);
    for (size_t i = 0; i < key.size; i++)
        block[i] ^= key.ptr[i];
    return lib.EVP_DigestInit_ex(hasher, NULL, NULL) == 1 && lib.EVP_DigestUpdate(hasher, block, sizeof block) == 1 &&
           lib.EVP_DigestUpdate(hasher, first.ptr, first.size) == 1 &&
           lib.EVP_DigestUpdate(hasher, second.ptr, second.size) == 1 &&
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

bool macs_equal(const uint8_t a[MAC_SIZE], const uint8_t b[MAC_SIZE])
{
    return is_ready && lib.CRYPTO_memcmp(a, b, MAC_SIZE) == 0;
}
