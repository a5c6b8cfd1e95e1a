/* The C headers that translate-c turns into the Zig module `c`. */

#define _GNU_SOURCE
#define ZLIB_CONST
#define ZSTD_STATIC_LINKING_ONLY /* For ZSTD_c_srcSizeHint and ZSTD_customMem. */

/* The parts of libc that std.c does not declare. */
#include <arpa/inet.h>
#include <dlfcn.h>
#include <elf.h>
#include <errno.h>
#include <execinfo.h>
#include <fcntl.h>
#include <linux/filter.h>
#include <linux/sock_diag.h>
#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/statvfs.h>
#include <time.h>
#include <unistd.h>

#include <brotli/decode.h>
#include <brotli/encode.h>
#include <zlib.h>
#include <zstd.h>

#include <nghttp2/nghttp2.h>
#include <nghttp3/nghttp3.h>
#include <ngtcp2/ngtcp2.h>
#include <ngtcp2/ngtcp2_crypto.h>
#include <ngtcp2/ngtcp2_crypto_boringssl.h>

/* BoringSSL. */
#include <openssl/err.h>
#include <openssl/hmac.h>
#include <openssl/rand.h>
#include <openssl/sha2.h>
#include <openssl/ssl.h>

/* The engine's own C ABI. */
#include <neurocache.h>
