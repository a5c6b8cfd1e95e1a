// The three functions of the C++ runtime that BoringSSL refers to. With these, the engine links as
// a C library, and the build need not compile libc++.

#include <algorithm>
#include <cstdlib>

// Virtual destructors refer to this operator, but BoringSSL uses its own allocator.
__attribute__((weak)) void operator delete(void *, std::size_t) noexcept { std::abort(); }

_LIBCPP_BEGIN_NAMESPACE_STD

void __libcpp_verbose_abort(const char *, ...) noexcept { std::abort(); }

// The headers leave sorting of integers to the library, unless there is a custom comparison.
template <class Less, class Iterator>
void __sort(Iterator first, Iterator last, Less) {
    std::sort(first, last, [](auto a, auto b) { return a < b; });
}
template void __sort<__less<uint16_t> &, uint16_t *>(uint16_t *, uint16_t *, __less<uint16_t> &);

_LIBCPP_END_NAMESPACE_STD
