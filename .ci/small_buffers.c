/* A preloaded library that limits socket buffers as the usual net.core.rmem_max and wmem_max do.
 * These settings apply to the whole host, so no namespace can lower them. */
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

static const int BYTES_MAX = 212992;

int setsockopt(int socket, int level, int name, const void *value, socklen_t length) {
    int is_buffer = level == SOL_SOCKET && (name == SO_RCVBUF || name == SO_SNDBUF) && length == sizeof(int);
    if (is_buffer && *(const int *)value > BYTES_MAX) {
        value = &BYTES_MAX;
    }
    return syscall(SYS_setsockopt, socket, level, name, value, length);
}
