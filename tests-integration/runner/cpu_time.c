/* cpu_time PROGRAM ARGUMENT...: runs a test, and prints the CPU time of all its processes for `scripts/report`. */
#include <signal.h>
#include <stdio.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>
#ifdef __linux__
#include <sys/prctl.h>
#endif

static double seconds(struct timeval time) {
    return time.tv_sec + time.tv_usec / 1e6;
}

int main(int argc, char **argv) {
    if (argc < 2) {
        fputs("usage: cpu_time PROGRAM ARGUMENT...\n", stderr);
        return 2;
    }
#ifdef __linux__
    /* A node outlives the command that starts it, and counts only if this process adopts it. */
    prctl(PR_SET_CHILD_SUBREAPER, 1L);
#endif
    pid_t test = fork();
    if (test == 0) execvp(argv[1], argv + 1);
    if (test <= 0) {
        perror(argv[1]);
        return 127;
    }

    int status;
    pid_t exited;
    while ((exited = wait(&status)) != test) {
        if (exited < 0) {
            perror("wait");
            return 127;
        }
    }
    while (waitpid(-1, NULL, WNOHANG) > 0) {}

    struct rusage usage;
    getrusage(RUSAGE_CHILDREN, &usage);
    fprintf(stderr, "\ncpu seconds: %.3f\n", seconds(usage.ru_utime) + seconds(usage.ru_stime));
    if (WIFEXITED(status)) return WEXITSTATUS(status);
    /* nextest names the signal. */
    raise(WTERMSIG(status));
    return 128 + WTERMSIG(status);
}
