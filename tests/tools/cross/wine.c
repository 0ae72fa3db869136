// Supplies what Wine 8 lacks, so that qmesh.exe runs there unchanged. It is built as bcryptprimitives.dll, which Rust's
// standard library imports and that Wine does not have.

#include <winsock2.h>

#include <windows.h>
#include <ws2tcpip.h>

// IP_RECVECN and IPV6_RECVECN.
#define RECEIVE_ECN 50

BOOLEAN NTAPI SystemFunction036(PVOID buffer, ULONG length);

__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE buffer, SIZE_T length) {
    return SystemFunction036(buffer, (ULONG)length);
}

// Wine refuses to report ECN marks, and quinn requires the option.
static int WSAAPI set_option(SOCKET socket, int level, int name, const char *value, int length) {
    if ((level == IPPROTO_IP || level == IPPROTO_IPV6) && name == RECEIVE_ECN) {
        return 0;
    }
    return setsockopt(socket, level, name, value, length);
}

// Unlike Windows, Wine refuses to read IPV6_V6ONLY of an IPv4 socket.
static int WSAAPI get_option(SOCKET socket, int level, int name, char *value, int *length) {
    int result = getsockopt(socket, level, name, value, length);
    return level == IPPROTO_IPV6 && name == IPV6_V6ONLY ? 0 : result;
}

// Redirects the program's calls of a function of Winsock.
static BOOL replace_import(const char *name, void *replacement) {
    void *original = (void *)GetProcAddress(GetModuleHandleA("ws2_32.dll"), name);
    char *image = (char *)GetModuleHandleA(NULL);
    IMAGE_NT_HEADERS *headers = (void *)(image + ((IMAGE_DOS_HEADER *)image)->e_lfanew);
    DWORD imports = headers->OptionalHeader.DataDirectory[IMAGE_DIRECTORY_ENTRY_IMPORT].VirtualAddress;
    for (IMAGE_IMPORT_DESCRIPTOR *library = (void *)(image + imports); library->Name; library++) {
        for (void **slot = (void *)(image + library->FirstThunk); *slot; slot++) {
            DWORD protection;
            if (*slot != original) {
                continue;
            }
            if (!VirtualProtect(slot, sizeof *slot, PAGE_READWRITE, &protection)) {
                return FALSE;
            }
            *slot = replacement;
        }
    }
    return TRUE;
}

BOOL WINAPI DllMain(HINSTANCE library, DWORD reason, LPVOID reserved) {
    if (reason != DLL_PROCESS_ATTACH) {
        return TRUE;
    }
    return replace_import("setsockopt", set_option) && replace_import("getsockopt", get_option);
}
