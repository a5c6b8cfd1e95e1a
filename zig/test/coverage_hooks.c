// Symbols that code compiled with `-ffuzz` refers to. zig/fuzz.zig uses only the edge counters.

#include <stdint.h>

_Thread_local uintptr_t __sancov_lowest_stack;

void __sanitizer_cov_trace_pc_indir(void) {}
void __sanitizer_cov_8bit_counters_init(void) {}
void __sanitizer_cov_pcs_init(void) {}
