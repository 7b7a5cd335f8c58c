// Call getaddrinfo repeatedly, and print the duration of each call in microseconds.
//
//     dns_lookups NAME ADDRESS COUNT
//
// Like most programs, it asks for both IP versions, so each call sends two queries. A wrong answer is an error.
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

static void fail(const char *name, const char *reason) {
    fprintf(stderr, "%s: %s\n", name, reason);
    exit(1);
}

static double now_us(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1e6 + now.tv_nsec / 1e3;
}

int main(int argc, char **argv) {
    if (argc != 4) fail("usage", "dns_lookups NAME ADDRESS COUNT");
    const struct addrinfo hints = {.ai_family = AF_UNSPEC, .ai_socktype = SOCK_STREAM};
    int count = atoi(argv[3]);
    double *durations = calloc(count, sizeof *durations);
    if (!durations) fail(argv[3], "invalid count");
    for (int call = 0; call < count; call++) {
        struct addrinfo *answer;
        char address[NI_MAXHOST];
        double start = now_us();
        int error = getaddrinfo(argv[1], NULL, &hints, &answer);
        durations[call] = now_us() - start;
        if (!error) error = getnameinfo(answer->ai_addr, answer->ai_addrlen, address, sizeof address, NULL, 0, NI_NUMERICHOST);
        if (error) fail(argv[1], gai_strerror(error));
        if (strcmp(address, argv[2])) fail(argv[1], "wrong address");
        freeaddrinfo(answer);
    }
    // Output during the calls would wake dockerd, which also answers the queries.
    for (int call = 0; call < count; call++) printf("%.1f\n", durations[call]);
    return 0;
}
