/* HMAC-SHA-256 and AES-128-CBC, by libcrypto. Both are false where it fails, or where none was found. */
#ifndef FLURM_CRYPTO_H
#define FLURM_CRYPTO_H

#include "core.h"

enum { AES_BLOCK = 16, MAC_SIZE = 32 };

/* Of `first` and `second` one after the other; the key has at most 64 bytes. */
bool hmac_sha256(Span key, Span first, Span second, uint8_t mac[MAC_SIZE]);
/* Whole blocks, in place. */
bool aes_cbc(bool encrypt, const uint8_t key[AES_BLOCK], const uint8_t iv[AES_BLOCK], uint8_t *blocks, size_t size);
/* In a time that does not tell where they differ. */
bool same_mac(const uint8_t one[MAC_SIZE], const uint8_t other[MAC_SIZE]);

#endif
