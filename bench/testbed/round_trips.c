// Send one byte back and forth over TCP. `round_trips serve` echoes; `round_trips ADDRESS SECONDS` prints the round
// trips per second, and per second of the client's CPU time. In Python, the interpreter would dominate both.
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define PORT 7000

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static int serve(int listener, struct sockaddr_in *address) {
    char byte;
    if (bind(listener, (void *)address, sizeof *address) || listen(listener, 8)) return perror("listen"), 1;
    puts("listening"), fflush(stdout);
    for (;;) {
        int client = accept(listener, NULL, NULL);
        while (read(client, &byte, 1) == 1 && write(client, &byte, 1) == 1) continue;
        close(client);
    }
}

int main(int count, char **words) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(PORT)};
    int tcp = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    setsockopt(tcp, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    if (count < 3) return serve(tcp, &address);
    inet_pton(AF_INET, words[1], &address.sin_addr);
    if (connect(tcp, (void *)&address, sizeof address)) return perror("connect"), 1;
    char byte = 0;
    long trips = 0;
    clock_t cpu_start = clock();
    double start = now(), end = start + atof(words[2]);
    for (; now() < end; trips++)
        if (write(tcp, &byte, 1) != 1 || read(tcp, &byte, 1) != 1) return perror("round trip"), 1;
    printf("%.0f %.0f\n", trips / (now() - start), (double)trips * CLOCKS_PER_SEC / (clock() - cpu_start));
}
