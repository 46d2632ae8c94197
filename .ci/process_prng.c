// Stands in for bcryptprimitives.dll, which Wine 8 lacks. Rust takes its random numbers from this function.

#include <windows.h>
#include <ntsecapi.h>

__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE bytes, SIZE_T length) {
    return RtlGenRandom(bytes, length);
}
