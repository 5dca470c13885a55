// Makes a server's disk and its peers far, when it is loaded with LD_PRELOAD.
//
// DISK_US delays each operation that reaches the device. LINK_US delays both directions of the
// connections to the ports in PEER_PORTS, which are separated by spaces.

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static long setting(const char *name) {
    const char *text = getenv(name);
    return text ? atol(text) : 0;
}

static int64_t now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

// The disk

static int is_direct(int fd) { return fcntl(fd, F_GETFL) & O_DIRECT; }

static void wait_for_device(int reaches_device) {
    if (reaches_device) usleep(setting("DISK_US"));
}

// A network volume has no volatile cache, so the sync after a direct write has nothing to do.
int fdatasync(int fd) {
    wait_for_device(!is_direct(fd));
    return syscall(SYS_fdatasync, fd);
}

ssize_t pwrite64(int fd, const void *bytes, size_t count, off_t offset) {
    wait_for_device(is_direct(fd));
    return syscall(SYS_pwrite64, fd, bytes, count, offset);
}

ssize_t pwritev2(int fd, const struct iovec *parts, int count, off_t offset, int flags) {
    wait_for_device(is_direct(fd) || flags & RWF_DSYNC);
    return syscall(SYS_pwritev2, fd, parts, count, offset, 0, flags);
}

// The links

enum { PACKETS = 256, PACKET_BYTES = 16384 };

// One direction of a relayed connection, with a ring of the packets on their way.
struct direction {
    int from, to;
    unsigned first, end;
    struct {
        int64_t due_us;
        ssize_t length;
        char bytes[PACKET_BYTES];
    } packets[PACKETS];
};

static void *relay(void *argument) {
    struct direction *it = argument;
    prctl(PR_SET_TIMERSLACK, 1);
    for (long delay_us = setting("LINK_US");;) {
        int is_empty = it->first == it->end;
        __auto_type next = &it->packets[it->first % PACKETS];
        int64_t wait_us = is_empty ? 0 : next->due_us - now_us();
        if (!is_empty && wait_us <= 0) {
            if (send(it->to, next->bytes, next->length, MSG_NOSIGNAL) < 0) break;
            it->first++;
            continue;
        }
        struct pollfd input = {it->from, it->end - it->first < PACKETS ? POLLIN : 0, 0};
        struct timespec timeout = {wait_us / 1000000, wait_us % 1000000 * 1000};
        if (ppoll(&input, 1, is_empty ? NULL : &timeout, NULL) <= 0) continue;
        __auto_type last = &it->packets[it->end++ % PACKETS];
        if ((last->length = read(it->from, last->bytes, PACKET_BYTES)) <= 0) break;
        last->due_us = now_us() + delay_us;
    }
    shutdown(it->to, SHUT_RDWR);
    free(it);
    return NULL;
}

static void start_relay(int from, int to) {
    struct direction *it = calloc(1, sizeof *it);
    pthread_t thread;
    it->from = from, it->to = to;
    setsockopt(to, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    pthread_create(&thread, NULL, relay, it);
    pthread_detach(thread);
}

static int is_peer(const struct sockaddr_in *address) {
    char *ports = getenv("PEER_PORTS");
    while (ports && *ports && address->sin_family == AF_INET) {
        if (strtol(ports, &ports, 10) == ntohs(address->sin_port)) return 1;
    }
    return 0;
}

// Connects to a peer through two relay threads.
int connect(int fd, __CONST_SOCKADDR_ARG argument, socklen_t length) {
    const struct sockaddr_in *peer = argument.__sockaddr_in__;
    if (!is_peer(peer)) return syscall(SYS_connect, fd, peer, length);
    int far = socket(AF_INET, SOCK_STREAM, 0);
    if (syscall(SYS_connect, far, peer, length) < 0) {
        close(far);
        return -1;
    }
    struct sockaddr_in entry = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    bind(listener, (struct sockaddr *)&entry, sizeof entry);
    listen(listener, 1);
    getsockname(listener, (struct sockaddr *)&entry, &length);
    syscall(SYS_connect, fd, &entry, length);
    int near = accept(listener, NULL, NULL);
    close(listener);
    start_relay(near, far);
    start_relay(far, near);
    return 0;
}
