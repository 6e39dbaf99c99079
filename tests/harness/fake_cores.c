// Runs a command, and all that it starts, as if the machine had more cores. Needs root.
//
//     fake_cores CORES COMMAND [ARGUMENT...]
//
// A server then has the threads of such a machine, which share the real cores. That is good for checks of correctness,
// memory and counts, but not for latency. LD_PRELOAD would not do, because rustix enters the kernel without the C
// library. So a seccomp filter passes both system calls for CPU affinity to a child process, which answers them. The
// command keeps the id of this process.

#define _GNU_SOURCE
#include <err.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <poll.h>
#include <sched.h>
#include <stddef.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

// Returns the descriptor on which the calls of this process and its descendants arrive.
static int intercept_affinity_calls(void) {
    struct sock_filter steps[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_sched_getaffinity, 2, 0),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_sched_setaffinity, 1, 0),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_USER_NOTIF),
    };
    struct sock_fprog filter = {sizeof steps / sizeof *steps, steps};
    int listener = syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, SECCOMP_FILTER_FLAG_NEW_LISTENER, &filter);
    if (listener < 0) err(1, "seccomp");
    return listener;
}

// Every thread may use all the cores. A call that pins one succeeds, and does nothing.
static void answer(int listener, const cpu_set_t *cores) {
    struct seccomp_notif call = {0};
    // The caller may have been killed meanwhile.
    if (ioctl(listener, SECCOMP_IOCTL_NOTIF_RECV, &call) != 0) return;
    struct seccomp_notif_resp result = {.id = call.id};
    if (call.data.nr == SYS_sched_getaffinity) {
        size_t bytes = call.data.args[1] < sizeof *cores ? call.data.args[1] : sizeof *cores;
        struct iovec from = {(void *)cores, bytes};
        struct iovec to = {(void *)call.data.args[2], bytes};
        result.val = process_vm_writev(call.pid, &from, 1, &to, 1, 0);
    }
    ioctl(listener, SECCOMP_IOCTL_NOTIF_SEND, &result);
}

int main(int count, char **arguments) {
    if (count < 3 || atoi(arguments[1]) < 1) errx(2, "usage: fake_cores CORES COMMAND [ARGUMENT...]");
    cpu_set_t cores;
    CPU_ZERO(&cores);
    for (int core = 0; core < atoi(arguments[1]); core++) CPU_SET(core, &cores);

    int listener = intercept_affinity_calls();
    int ended = syscall(SYS_pidfd_open, getpid(), 0);
    if (ended < 0) err(1, "pidfd_open");
    pid_t child = fork();
    if (child < 0) err(1, "fork");
    if (child > 0) {
        execvp(arguments[2], arguments + 2);
        err(127, "%s", arguments[2]);
    }
    // The command may still need answers after Ctrl-C.
    setsid();
    struct pollfd events[] = {{listener, POLLIN, 0}, {ended, POLLIN, 0}};
    while (events[1].revents == 0) {
        if (poll(events, 2, -1) > 0 && (events[0].revents & POLLIN)) answer(listener, &cores);
    }
    return 0;
}
