/*
 * Slow or failing fdatasync, preloaded in front of libc in a member under test.
 *
 * The file named by SOAK_SYNC_CONTROL holds two little-endian 32-bit numbers: the delay of each
 * fdatasync in microseconds, and the errno for the next call only (0 for none).
 */
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

static volatile uint32_t *control;

__attribute__((constructor)) static void attach(void) {
    const char *name = getenv("SOAK_SYNC_CONTROL");
    int file = name ? open(name, O_RDWR | O_CLOEXEC) : -1;
    if (file < 0) return;
    void *map = mmap(0, 8, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (map != MAP_FAILED) control = map;
    close(file);
}

int fdatasync(int file) {
    if (control) {
        uint32_t delay_us = control[0], error = control[1];
        if (delay_us) usleep(delay_us);
        if (error) {
            control[1] = 0;
            errno = (int)error;
            return -1;
        }
    }
    return (int)syscall(SYS_fdatasync, file);
}
