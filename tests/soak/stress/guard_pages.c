/* A guard-page allocator for the native extensions, loaded with LD_PRELOAD.
 *
 * Each block ends at an inaccessible page, and its address is never reused. A use after free, a
 * double free or an overrun beyond the alignment padding therefore causes SIGSEGV at once. Only
 * callers in the directory _core get such blocks; these include the statically linked libraries.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <link.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

void *__libc_malloc(size_t size);
void *__libc_calloc(size_t count, size_t size);
void *__libc_realloc(void *block, size_t size);
void __libc_free(void *block);

#define SPACE_BYTES (1UL << 42)
#define BLOCK_BYTES_MAX (1UL << 30)
/* A block needs two mappings, and vm.max_map_count defaults to 65,530. */
#define LIVE_BLOCKS_MAX 28000
#define ALIGNMENT 16
#define MAP_FLAGS (MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE)
#define CALLER __builtin_return_address(0)

static char *space;
static size_t page_bytes;
static atomic_size_t used_bytes, live_blocks;

__attribute__((constructor)) static void reserve_space(void) {
    page_bytes = sysconf(_SC_PAGESIZE);
    void *mapping = mmap(NULL, SPACE_BYTES, PROT_NONE, MAP_FLAGS, -1, 0);
    if (mapping != MAP_FAILED) space = mapping;
}

static size_t round_up(size_t size, size_t unit) { return (size + unit - 1) / unit * unit; }

/* The size of a block is stored in front of it. */
static size_t *size_of(void *block) { return (size_t *)block - 1; }

static size_t mapping_bytes(size_t size) {
    return round_up(round_up(size, ALIGNMENT) + ALIGNMENT, page_bytes);
}

static bool is_guarded(void *block) {
    return space && (uintptr_t)block - (uintptr_t)space < SPACE_BYTES;
}

static bool is_extension(void *caller) {
    struct dl_find_object found;
    return _dl_find_object(caller, &found) == 0 && strstr(found.dlfo_link_map->l_name, "/_core/");
}

/* Return a zeroed block, or NULL if the normal allocator must provide it. */
static void *allocate(size_t size, void *caller) {
    if (!space || size > BLOCK_BYTES_MAX || live_blocks > LIVE_BLOCKS_MAX) return NULL;
    if (!is_extension(caller)) return NULL;
    size_t length = mapping_bytes(size);
    size_t offset = atomic_fetch_add(&used_bytes, length + page_bytes);
    if (offset + length + page_bytes > SPACE_BYTES) return NULL;
    if (mprotect(space + offset, length, PROT_READ | PROT_WRITE) != 0) return NULL;
    if (offset == 0) fputs("guard pages are active\n", stderr);
    live_blocks++;
    void *block = space + offset + length - round_up(size, ALIGNMENT);
    *size_of(block) = size;
    return block;
}

void *malloc(size_t size) {
    void *block = allocate(size, CALLER);
    if (!block) return __libc_malloc(size);
    /* Zeros would hide the use of uninitialized members. */
    return memset(block, 0xbe, size < page_bytes ? size : page_bytes);
}

void *calloc(size_t count, size_t size) {
    size_t total;
    void *block = __builtin_mul_overflow(count, size, &total) ? NULL : allocate(total, CALLER);
    return block ? block : __libc_calloc(count, size);
}

void free(void *block) {
    if (!is_guarded(block)) {
        __libc_free(block);
        return;
    }
    void *start = (void *)((uintptr_t)size_of(block) / page_bytes * page_bytes);
    mmap(start, mapping_bytes(*size_of(block)), PROT_NONE, MAP_FLAGS | MAP_FIXED, -1, 0);
    live_blocks--;
}

void *realloc(void *block, size_t size) {
    if (block && !is_guarded(block)) return __libc_realloc(block, size);
    void *moved = allocate(size, CALLER);
    if (!moved) moved = __libc_malloc(size);
    if (!moved || !block) return moved;
    memcpy(moved, block, *size_of(block) < size ? *size_of(block) : size);
    free(block);
    return moved;
}

size_t malloc_usable_size(void *block) {
    static size_t (*_Atomic next)(void *);
    if (is_guarded(block)) return *size_of(block);
    if (!next) next = dlsym(RTLD_NEXT, "malloc_usable_size");
    return next(block);
}
