/* Writes with the C client, and counts what it loses. leader_kills.py describes input and output. */

#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>
#include <zookeeper/zookeeper.h>

static volatile int lost;
static volatile int is_connected;

static void watch(zhandle_t *client, int type, int state, const char *path, void *context) {
    (void)client, (void)path, (void)context;
    if (type != ZOO_SESSION_EVENT) {
        return;
    }
    if (state == ZOO_CONNECTED_STATE) {
        is_connected = 1;
    } else if (is_connected) {
        is_connected = 0;
        lost++;
    }
}

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000L + now.tv_nsec / 1000000;
}

int main(int count, char **arguments) {
    if (count != 3) {
        return 2;
    }
    zoo_set_debug_level(ZOO_LOG_LEVEL_ERROR);
    zhandle_t *client = zookeeper_init(arguments[1], watch, 20000, NULL, NULL, 0);
    for (int tries = 0; client && !is_connected && tries < 6000; tries++) {
        usleep(10000);
    }
    if (!is_connected || zoo_create(client, arguments[2], "", 0, &ZOO_OPEN_ACL_UNSAFE, 0, NULL, 0) != ZOK) {
        return 1;
    }
    printf("0x%llx\n", (unsigned long long)zoo_client_id(client)->client_id);
    fflush(stdout);
    int writes = 0, failed = 0;
    long longest = 0, answered = now_ms();
    struct pollfd input = {.fd = 0, .events = POLLIN};
    while (poll(&input, 1, 2) == 0) {
        if (zoo_set(client, arguments[2], "", 0, -1) == ZOK) {
            long now = now_ms();
            writes++;
            longest = now - answered > longest ? now - answered : longest;
            answered = now;
        } else {
            failed++;
        }
    }
    printf("%d %d %d %ld\n", writes, failed, lost, longest);
    fflush(stdout);
    _exit(0);
}
