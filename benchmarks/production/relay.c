/* Usage: relay PORT TARGET_PORT DELAY_US. Forwards loopback connections, delaying both directions. */

#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>
#define CHUNKS 128

struct direction { int from, to; struct { long due_us, size; char data[65536]; } chunks[CHUNKS]; };
static long delay_us;

static long now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000000 + now.tv_nsec / 1000;
}
static void *copy(void *argument) {
    struct direction *way = argument;
    for (long head = 0, tail = 0, is_open = 1; is_open || head < tail;) {
        __auto_type first = &way->chunks[head % CHUNKS];
        __auto_type next = &way->chunks[tail % CHUNKS];
        long wait_us = head < tail ? first->due_us - now_us() : 1000000;
        struct timespec timeout = { wait_us / 1000000, wait_us % 1000000 * 1000 };
        struct pollfd input = { way->from, POLLIN };
        if (wait_us <= 0) {
            if (send(way->to, first->data, first->size, MSG_NOSIGNAL) != first->size) break;
            head++;
        } else if (ppoll(&input, is_open && tail - head < CHUNKS, &timeout, 0) > 0) {
            next->due_us = now_us() + delay_us;
            next->size = read(way->from, next->data, sizeof next->data);
            if (next->size > 0) tail++; else is_open = 0;
        }
    }
    shutdown(way->to, SHUT_RDWR);
    close(way->from), close(way->to), free(way);
    return 0;
}
static void start(int from, int to) {
    pthread_t thread;
    struct direction *way = malloc(sizeof *way);
    way->from = dup(from), way->to = dup(to);
    setsockopt(to, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    pthread_create(&thread, 0, copy, way);
    pthread_detach(thread);
}
int main(int count, char **words) {
    struct sockaddr_in address = { AF_INET, htons(atoi(words[1])), { htonl(INADDR_LOOPBACK) } };
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, &address, sizeof address) || listen(listener, 64)) return 1;
    address.sin_port = htons(atoi(words[2]));
    delay_us = atol(words[3]);
    prctl(PR_SET_TIMERSLACK, 1000);
    for (int near; (near = accept(listener, 0, 0)) >= 0;) {
        int far = socket(AF_INET, SOCK_STREAM, 0);
        if (!connect(far, &address, sizeof address)) start(near, far), start(far, near);
        close(near), close(far);
    }
}
