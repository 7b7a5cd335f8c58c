/*
 * The reply cache: receive bursts of queries, and answer those that came before, without Python.
 *
 *   table   slots -> entry -> entry -> ...    an entry is a query and the replies to it, which are used in turn
 *
 * reply_cache.py stores them, and answers what is not here. Queries are untrusted, so nothing in them is parsed: they
 * are only compared with stored queries of the same length, which Python has checked.
 */
#define _GNU_SOURCE
#include <netinet/in.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>
#include <sys/socket.h>

#include "reply_cache.h"

enum { ID = 2, HEADER = 12, MIN_QUERY = 17, WORD = 8 };
/* A test compares these with limits.py. */
enum { MAX_CACHED_QUERY_BYTES = 300, MAX_ROTATIONS = 8, MAX_TABLE_BYTES = 8388608, UDP_BURST = 64,
       MAX_QUICK_BURSTS = 4 };
/* And these with reply_cache.py. */
enum { KINDS = 64, NETWORKS = 64 };
/* At most so many entries of a slot are compared, in case queries are made to share one. */
enum { SLOTS = 1 << 14, CHAIN = 16 };

struct entry {
	uint32_t next;        /* where in `arena` the next entry of the slot is; 0 if this is the last */
	uint16_t query_bytes, name_bytes;
	uint8_t kind, count, rotation;
	double expires_at;    /* when the replies expire */
	uint16_t ends[MAX_ROTATIONS];
	uint8_t data[];       /* the query, with its name in lower case, then the replies */
};

struct network { uint8_t address[16], mask[16]; };

struct table {
	uint64_t hits[KINDS]; /* this and the next three are first, because Python reads them */
	uint32_t lost;        /* replies that could not be sent at once */
	uint32_t other_count, others[UDP_BURST]; /* places of queries that are left to Python */
	uint32_t network_count, used;
	struct network networks[NETWORKS];
	uint32_t slots[SLOTS];
	_Alignas(8) uint8_t arena[MAX_TABLE_BYTES];
};

const uint32_t table_bytes = sizeof(struct table);

static uint8_t lower(uint8_t byte)
{
	return byte >= 'A' && byte <= 'Z' ? byte | 0x20 : byte;
}

/* Return the slot of a query. Upper and lower case have the same. */
static uint32_t *slot_of(struct table *table, const uint8_t *query, uint32_t length)
{
	uint64_t hash = length, word;
	for (uint32_t at = ID; at < length; at += WORD) {
		memcpy(&word, query + (at + WORD <= length ? at : length - WORD), WORD);
		hash = (hash ^ (word | 0x2020202020202020)) * 0x9e3779b97f4a7c15;
		hash ^= hash >> 32;
	}
	return &table->slots[hash % SLOTS];
}

static bool matches_query(const struct entry *entry, const uint8_t *query, uint32_t length)
{
	uint32_t end = HEADER + entry->name_bytes;
	if (entry->query_bytes != length || memcmp(entry->data + ID, query + ID, HEADER - ID) ||
	    memcmp(entry->data + end, query + end, length - end))
		return false;
	for (uint32_t at = HEADER; at < end; at++)
		if (entry->data[at] != lower(query[at]))
			return false;
	return true;
}

static struct entry *find_entry(struct table *table, const uint8_t *query, uint32_t length)
{
	if (length < MIN_QUERY || length > MAX_CACHED_QUERY_BYTES)
		return NULL;
	uint32_t at = *slot_of(table, query, length);
	for (int seen = 0; at && seen < CHAIN; seen++) {
		struct entry *entry = (struct entry *)(table->arena + at);
		if (matches_query(entry, query, length))
			return entry;
		at = entry->next;
	}
	return NULL;
}

/* Return whether a client is in one of the networks; IPv4 addresses are compared as ::ffff:a.b.c.d. */
static bool is_allowed_client(const struct table *table, const struct sockaddr *name)
{
	uint8_t address[16] = { [10] = 0xff, [11] = 0xff };
	if (name->sa_family == AF_INET)
		memcpy(address + 12, &((const struct sockaddr_in *)name)->sin_addr, 4);
	else
		memcpy(address, &((const struct sockaddr_in6 *)name)->sin6_addr, 16);
	for (uint32_t at = 0; at < table->network_count; at++) {
		const struct network *network = &table->networks[at];
		uint8_t differs = 0;
		for (int byte = 0; byte < 16; byte++)
			differs |= (address[byte] ^ network->address[byte]) & network->mask[byte];
		if (!differs)
			return true;
	}
	return false;
}

/* Write an entry's next reply, with the id and the name as the client wrote them. Return the length of the reply. */
static uint32_t copy_next_reply(struct table *table, struct entry *entry, const uint8_t *query, uint8_t *out)
{
	uint32_t start = entry->rotation ? entry->ends[entry->rotation - 1] : 0;
	uint32_t length = entry->ends[entry->rotation] - start;
	entry->rotation = (uint8_t)((entry->rotation + 1) % entry->count);
	table->hits[entry->kind]++;
	memcpy(out, entry->data + entry->query_bytes + start, length);
	memcpy(out, query, ID);
	memcpy(out + HEADER, query + HEADER, entry->name_bytes);
	return length;
}

int copy_cached_reply(struct table *table, const uint8_t *query, uint32_t length, uint8_t *reply)
{
	struct entry *entry = find_entry(table, query, length);
	return entry ? (int)copy_next_reply(table, entry, query, reply) : -1;
}

/* Write the replies that are stored and have not expired. List the places of the other queries. Return how many replies
 * there are. */
static uint32_t answer_from_cache(struct table *table, const struct mmsghdr *queries, uint32_t count, struct mmsghdr *replies,
                                  double now)
{
	uint32_t answered = 0;
	table->other_count = 0;
	for (uint32_t index = 0; index < count; index++) {
		const struct msghdr *query = &queries[index].msg_hdr;
		const uint8_t *query_data = query->msg_iov->iov_base;
		struct entry *entry = find_entry(table, query_data, queries[index].msg_len);
		if (!entry || now >= entry->expires_at || !is_allowed_client(table, query->msg_name)) {
			table->others[table->other_count++] = index;
			continue;
		}
		struct msghdr *reply = &replies[answered++].msg_hdr;
		reply->msg_iov->iov_len = copy_next_reply(table, entry, query_data, reply->msg_iov->iov_base);
		reply->msg_name = query->msg_name;
	}
	return answered;
}

/* -- what Python calls ---------------------------------------------------------------------------------------- */

/* Answer only clients in these networks. */
void set_client_acl(struct table *table, const struct network *networks, uint32_t count)
{
	table->network_count = count < NETWORKS ? count : NETWORKS;
	memcpy(table->networks, networks, table->network_count * sizeof *networks);
}

void flush_cache(struct table *table)
{
	memset(table->slots, 0, sizeof table->slots);
	table->used = 0;
}

/* Store a query and the replies to it, which begin with an id and repeat its question. `ends` says where each ends. */
void put_replies(struct table *table, const uint8_t *query, uint32_t query_bytes, uint32_t name_bytes, const uint8_t *replies,
                 const uint16_t *ends, uint32_t count, uint32_t kind, double expires_at)
{
	struct entry *known = find_entry(table, query, query_bytes);
	if (known && known->count == 1 && count == 1 && known->ends[0] == ends[0]) {
		memcpy(known->data + query_bytes, replies, ends[0]);
		known->expires_at = expires_at;
		return;
	}
	uint32_t size = (uint32_t)(sizeof(struct entry) + query_bytes + ends[count - 1] + WORD - 1) & ~(uint32_t)(WORD - 1);
	if (table->used + size > MAX_TABLE_BYTES - WORD)
		flush_cache(table);
	uint32_t at = WORD + table->used;
	table->used += size;
	struct entry *entry = (struct entry *)(table->arena + at);
	uint32_t *slot = slot_of(table, query, query_bytes);
	*entry = (struct entry){ .next = *slot, .query_bytes = (uint16_t)query_bytes, .name_bytes = (uint16_t)name_bytes,
		.kind = (uint8_t)kind, .count = (uint8_t)count, .expires_at = expires_at };
	memcpy(entry->ends, ends, count * sizeof *ends);
	memcpy(entry->data, query, query_bytes);
	for (uint32_t byte = HEADER; byte < HEADER + name_bytes; byte++)
		entry->data[byte] = lower(query[byte]);
	memcpy(entry->data + query_bytes, replies, ends[count - 1]);
	*slot = at;
}

/* Receive and answer bursts until one has other queries, or nothing has arrived, or there were enough. Return how many
 * queries the burst with others has; its replies are not sent yet. Return -1 and set errno as recvmmsg does. */
int serve_queries(struct table *table, int descriptor, struct mmsghdr *queries, struct mmsghdr *replies, double now)
{
	for (int burst = 0; burst < MAX_QUICK_BURSTS; burst++) {
		int count = recvmmsg(descriptor, queries, UDP_BURST, MSG_DONTWAIT, NULL);
		if (count <= 0)
			return count;
		uint32_t answered = answer_from_cache(table, queries, (uint32_t)count, replies, now);
		if (table->other_count)
			return count;
		for (uint32_t first = 0; first < answered;) {
			int sent = sendmmsg(descriptor, replies + first, answered - first, MSG_DONTWAIT);
			table->lost += sent < 0;
			first += sent < 0 ? 1 : (uint32_t)sent;
		}
	}
	return 0;
}
