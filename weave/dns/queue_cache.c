/*
 * Answer the repeated DNS queries of containers from their NFQUEUE sockets, without Python.
 *
 * The key in the reply cache is the query followed by the socket's descriptor, so a reply reaches only the container
 * for which Python has built it. An empty reply passes the query on. Any other reply is sent through a raw socket, and
 * the query is dropped. The query itself is not parsed. Everything but a cached query in a plain IPv4 packet is returned
 * to queue_cache.py.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <linux/netfilter.h>
#include <linux/netfilter/nfnetlink_queue.h>
#include <linux/netlink.h>
#include <netinet/ip.h>
#include <netinet/udp.h>
#include <stdbool.h>
#include <stddef.h>
#include <string.h>
#include <sys/socket.h>

#include "reply_cache.h"

/* A test compares these with limits.py. */
enum { MAX_CACHED_QUERY_BYTES = 300, EDNS_UDP_BYTES = 1232, QUEUE_DATAGRAM_BYTES = 4096, QUEUE_BURST = 16 };
enum { PLAIN_IPV4 = 0x45, LOOPBACK_NET = 127, TTL = 64 };

/* Shared with queue_cache.py. */
struct state {
	uint32_t lost; /* replies that could not be sent */
	uint8_t datagram[QUEUE_DATAGRAM_BYTES];
};

struct headers { struct iphdr ip; struct udphdr udp; };

struct verdict {
	struct nlmsghdr header;
	struct nfgenmsg queue;
	struct nlattr verdict_attribute;
	struct nfqnl_msg_verdict_hdr verdict;
};

struct reply {
	size_t packet_bytes; /* 0 if the query is passed on */
	struct { struct headers headers; uint8_t message[EDNS_UDP_BYTES]; } packet;
};

/* Return the payload of a netlink message's attribute, and set its length; return NULL if there is none. */
static const uint8_t *find_attribute(const uint8_t *message, size_t size, uint16_t type, size_t *length)
{
	struct nlattr attribute;
	for (size_t at = offsetof(struct verdict, verdict_attribute); at + sizeof attribute <= size;
	     at += NLMSG_ALIGN(attribute.nla_len)) {
		memcpy(&attribute, message + at, sizeof attribute);
		if (attribute.nla_len < sizeof attribute || attribute.nla_len > size - at)
			break;
		if (attribute.nla_type == type) {
			*length = attribute.nla_len - sizeof attribute;
			return message + at + sizeof attribute;
		}
	}
	return NULL;
}

/* Return the IP and UDP headers of the reply to a query. The optional UDP checksum is 0. */
static struct headers reply_headers(const struct headers *query, size_t reply_bytes)
{
	struct headers reply = {
		.ip = { .version = 4, .ihl = 5, .tot_len = htons((uint16_t)(sizeof reply + reply_bytes)), .frag_off = htons(IP_DF),
		        .ttl = TTL, .protocol = IPPROTO_UDP, .saddr = query->ip.daddr, .daddr = query->ip.saddr },
		.udp = { .source = query->udp.dest, .dest = query->udp.source,
		         .len = htons((uint16_t)(sizeof reply.udp + reply_bytes)) },
	};
	uint16_t words[sizeof reply.ip / 2];
	uint32_t sum = 0;
	memcpy(words, &reply.ip, sizeof words);
	for (size_t at = 0; at < sizeof words / 2; at++)
		sum += words[at];
	sum = (sum & 0xffff) + (sum >> 16);
	reply.ip.check = (uint16_t)~(sum + (sum >> 16));
	return reply;
}

/* Write the verdict for a netlink datagram, and its reply; return false if Python must decide. */
static bool write_verdict(struct table *table, int descriptor, const uint8_t *datagram, size_t size, struct verdict *out,
                          struct reply *reply)
{
	size_t id_bytes = 0, packet_bytes = 0;
	const uint8_t *id = find_attribute(datagram, size, NFQA_PACKET_HDR, &id_bytes);
	const uint8_t *packet = find_attribute(datagram, size, NFQA_PAYLOAD, &packet_bytes);
	struct headers query;
	uint8_t key[MAX_CACHED_QUERY_BYTES];
	if (id_bytes < sizeof out->verdict.id || packet_bytes < sizeof query ||
	    packet_bytes - sizeof query + sizeof descriptor > sizeof key)
		return false;
	memcpy(out, datagram, offsetof(struct verdict, verdict_attribute)); /* the verdict names the packet's queue */
	memcpy(&query, packet, sizeof query);
	if (out->header.nlmsg_type != (NFNL_SUBSYS_QUEUE << 8 | NFQNL_MSG_PACKET) || packet[0] != PLAIN_IPV4 ||
	    query.ip.protocol != IPPROTO_UDP)
		return false;
	if (ntohl(query.ip.saddr) >> 24 == LOOPBACK_NET && ntohl(query.ip.daddr) >> 24 != LOOPBACK_NET)
		return false; /* there is no route to the name server, so a query that is not answered needs SERVFAIL */
	size_t query_bytes = packet_bytes - sizeof query;
	memcpy(key, packet + sizeof query, query_bytes);
	memcpy(key + query_bytes, &descriptor, sizeof descriptor);
	int reply_bytes = copy_cached_reply(table, key, (uint32_t)(query_bytes + sizeof descriptor), reply->packet.message);
	if (reply_bytes < 0)
		return false;

	reply->packet_bytes = reply_bytes ? sizeof query + (size_t)reply_bytes : 0;
	reply->packet.headers = reply_headers(&query, (size_t)reply_bytes);
	out->header = (struct nlmsghdr){ .nlmsg_len = sizeof *out, .nlmsg_flags = NLM_F_REQUEST,
	                                 .nlmsg_type = NFNL_SUBSYS_QUEUE << 8 | NFQNL_MSG_VERDICT };
	out->queue.nfgen_family = AF_UNSPEC;
	out->verdict_attribute = (struct nlattr){ sizeof(struct nlattr) + sizeof out->verdict, NFQA_VERDICT_HDR };
	out->verdict.verdict = htonl(reply_bytes ? NF_DROP : NF_ACCEPT);
	memcpy(&out->verdict.id, id, sizeof out->verdict.id);
	return true;
}

static bool send_reply(int raw_socket, const struct reply *reply)
{
	struct sockaddr_in client = { .sin_family = AF_INET, .sin_addr = { reply->packet.headers.ip.daddr } };
	return sendto(raw_socket, &reply->packet, reply->packet_bytes, MSG_DONTWAIT, (struct sockaddr *)&client, sizeof client) >= 0;
}

/* Answer a burst of one socket's queries, and send their verdicts together. Return the length of a datagram that is not
 * answered, or a negative errno, or 0. */
int serve_burst(struct table *table, struct state *state, int queue_socket, int raw_socket)
{
	struct verdict verdicts[QUEUE_BURST];
	struct reply reply;
	size_t count = 0;
	int result = 0;
	for (; count < QUEUE_BURST; count++) {
		ssize_t size = recv(queue_socket, state->datagram, sizeof state->datagram, MSG_DONTWAIT);
		if (size <= 0) {
			result = size < 0 && errno != EAGAIN ? -errno : 0;
			break;
		}
		if (!write_verdict(table, queue_socket, state->datagram, (size_t)size, &verdicts[count], &reply)) {
			result = (int)size;
			break;
		}
		if (reply.packet_bytes && !send_reply(raw_socket, &reply))
			state->lost++;
	}
	if (count && send(queue_socket, verdicts, count * sizeof *verdicts, MSG_DONTWAIT) < 0)
		return -errno;
	return result;
}
