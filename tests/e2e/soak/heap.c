/* A preloaded library that keeps the bytes which a process has allocated, and not freed, in the file HEAPS/PID.
 * The kernel's figures also include the free memory in glibc's arenas. */
#include <fcntl.h>
#include <malloc.h>
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static const unsigned INTERVAL_SECONDS = 5;

static void *report(void *unused) {
    char path[sizeof HEAPS + 16], text[24];
    snprintf(path, sizeof path, "%s/%d", HEAPS, getpid());
    sleep(INTERVAL_SECONDS); /* By then, the programs that only start another one have ended. */
    int file = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
    for (;;) {
        struct mallinfo2 heap = mallinfo2();
        int length = snprintf(text, sizeof text, "%20zu", heap.uordblks + heap.hblkhd);
        if (pwrite(file, text, length, 0) != length) {
            perror(path);
            abort();
        }
        sleep(INTERVAL_SECONDS);
    }
    return unused;
}

__attribute__((constructor)) static void start(void) {
    sigset_t all, before;
    pthread_t thread;
    /* The thread inherits this mask, so it takes no signal from the program. */
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    if (pthread_create(&thread, NULL, report, NULL) != 0) {
        abort();
    }
    pthread_sigmask(SIG_SETMASK, &before, NULL);
}
