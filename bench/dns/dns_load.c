// Saturate a DNS server on 127.0.0.1, and print the number of replies and the elapsed seconds.
//
//     dns_load PORT SECONDS QUERY_BYTES < queries
//
// The queries on standard input are encoded, and have the same length. dnsperf needs more CPU time per query than the
// servers that it measures. This client sends a batch with one GSO call, and the server still receives single
// datagrams. The client polls, so no server spends time on waking it.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/udp.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

enum { OUTSTANDING = 100, BATCH = 20, MAX_INPUT_BYTES = 1 << 20, MAX_REPLY_BYTES = 512, HEADER_BYTES = 12 };
enum { REPLY_TIMEOUT_S = 10 };

static unsigned char queries[MAX_INPUT_BYTES], replies[OUTSTANDING][MAX_REPLY_BYTES];
static struct iovec vectors[OUTSTANDING];
static struct mmsghdr messages[OUTSTANDING];

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void fail(const char *message) {
    fprintf(stderr, "%s\n", message);
    exit(1);
}

static void fail_with_errno(const char *call) {
    perror(call);
    exit(1);
}

static int connect_to_server(int port, int query_bytes) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int udp = socket(AF_INET, SOCK_DGRAM, 0);
    if (connect(udp, (void *)&address, sizeof address)) fail_with_errno("connect");
    if (setsockopt(udp, SOL_UDP, UDP_SEGMENT, &query_bytes, sizeof query_bytes)) fail_with_errno("UDP_SEGMENT");
    return udp;
}

// Return whether a reply is NOERROR with one answer record.
static bool is_answer(const unsigned char *reply, unsigned length) {
    return length > HEADER_BYTES && (reply[2] & 0x80) && (reply[3] & 0x0f) == 0 && reply[6] == 0 && reply[7] == 1;
}

// Read the queued replies, and return their number.
static int receive_replies(int udp) {
    int count = recvmmsg(udp, messages, OUTSTANDING, MSG_DONTWAIT, NULL);
    if (count < 0 && errno == EAGAIN) return 0;
    if (count < 0) fail_with_errno("recvmmsg");
    for (int index = 0; index < count; index++)
        if (!is_answer(replies[index], messages[index].msg_len)) fail("a reply does not have exactly one answer");
    return count;
}

int main(int argc, char **argv) {
    if (argc != 4) fail("usage: dns_load PORT SECONDS QUERY_BYTES < queries");
    int query_bytes = atoi(argv[3]), batch_bytes = BATCH * query_bytes;
    long batches = query_bytes > 0 ? fread(queries, batch_bytes, sizeof queries / batch_bytes, stdin) : 0;
    if (batches == 0) fail("too few queries");
    for (int index = 0; index < OUTSTANDING; index++) {
        vectors[index] = (struct iovec){replies[index], MAX_REPLY_BYTES};
        messages[index].msg_hdr = (struct msghdr){.msg_iov = &vectors[index], .msg_iovlen = 1};
    }
    int udp = connect_to_server(atoi(argv[1]), query_bytes);
    long sent = 0, received = 0;
    double start = now(), end = start + atof(argv[2]);
    do {
        for (; sent - received + BATCH <= OUTSTANDING; sent += BATCH)
            if (send(udp, queries + sent / BATCH % batches * batch_bytes, batch_bytes, 0) < 0) fail_with_errno("send");
        received += receive_replies(udp);
    } while (now() < end);
    // A lost query would have lowered the load on this server only.
    while (received < sent) {
        if (now() > end + REPLY_TIMEOUT_S) fail("queries were lost");
        received += receive_replies(udp);
    }
    printf("%ld %f\n", received, now() - start);
}
