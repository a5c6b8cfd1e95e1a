/* Checks the declarations in zig/src/compression against the headers of zlib, brotli and zstd. */
#define ZSTD_STATIC_LINKING_ONLY
#include <brotli/encode.h>
#include <stddef.h>
#include <zlib.h>
#include <zstd.h>

#define CHECK(condition) _Static_assert(condition, #condition)

CHECK(sizeof(z_stream) == 112 && offsetof(z_stream, avail_in) == 8);
CHECK(offsetof(z_stream, next_out) == 24 && offsetof(z_stream, avail_out) == 32);
CHECK(Z_NO_FLUSH == 0 && Z_SYNC_FLUSH == 2 && Z_FINISH == 4 && Z_STREAM_END == 1);
CHECK(Z_DEFLATED == 8 && Z_DEFAULT_STRATEGY == 0 && ZLIB_VER_MAJOR == 1);

CHECK(BROTLI_PARAM_QUALITY == 1 && BROTLI_PARAM_LGWIN == 2);
CHECK(BROTLI_OPERATION_PROCESS == 0 && BROTLI_OPERATION_FLUSH == 1 && BROTLI_OPERATION_FINISH == 2);

CHECK(ZSTD_c_compressionLevel == 100 && ZSTD_c_windowLog == 101 && ZSTD_c_srcSizeHint == 1004);
CHECK(ZSTD_e_continue == 0 && ZSTD_e_flush == 1 && ZSTD_e_end == 2);
CHECK(sizeof(ZSTD_inBuffer) == 24 && offsetof(ZSTD_inBuffer, pos) == 16);
CHECK(sizeof(ZSTD_outBuffer) == 24 && offsetof(ZSTD_outBuffer, pos) == 16);
