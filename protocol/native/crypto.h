/* HMAC-SHA-256 and AES-128-CBC using libcrypto. The functions return false if libcrypto fails or is not loaded. */
#ifndef FLURM_CRYPTO_H
#define FLURM_CRYPTO_H

#include "core.h"

enum { AES_BLOCK = 16, MAC_SIZE = 32 };

/* Compute the HMAC of `first` concatenated with `second`. The key must be at most 64 bytes long. */
bool hmac_sha256(Span key, Span first, Span second, uint8_t mac[MAC_SIZE]);
/* Encrypt or decrypt in place. `size` must be a multiple of the block size. */
bool aes_cbc(bool encrypt, const uint8_t key[AES_BLOCK], const uint8_t iv[AES_BLOCK], uint8_t *blocks, size_t size);
/* Compare two MACs in constant time. */
bool macs_equal(const uint8_t a[MAC_SIZE], const uint8_t b[MAC_SIZE]);

#endif
