/*
 * The sleeve's fast path: forwards batches to and from directly reachable peers without entering Python.
 *
 *   TAP device -> send_frames() -> UDP      frames to a MAC that is mapped to a peer slot
 *   UDP -> receive() -> TAP device          the next batch of a slot's session, with nothing missing
 *   UDP -> relay() -> UDP                   fragments between two other peers, on a route that Python has approved
 *
 * A peer slot is one session and the address of its peer. Everything else is passed to the slow path: the functions return
 * what it is (enum slow_path), and fast_path.py handles it with the code that also runs where this library is not built.
 * protocol/wire.py defines the format. Both sides count the batches of a session in the same memory (struct counters),
 * so no counter is used twice.
 */
#define _GNU_SOURCE
#include <endian.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#include "aes_gcm.h"

/* The format of batches, see protocol/wire.py. */
enum { DATA = 1, RECORD = 4, VIRTIO = 10, MAC = 6, RELAY = 20, HOPS_AT = 1 };
/* A test compares these with limits.py. */
enum { MAX_BATCH = 66000, MAX_FRAGMENTS = 160, MAX_SEGMENTS = 63, MAX_DATAGRAM = 65507, AGGREGATE = 16000, BURST = 16,
       RESEND_SMALL = 2048, RESEND_RING = 128 };
enum { PEER_SLOTS = 64, MACS = 1024, MAX_SOCKETS = 2, MAX_FRAME = 65600, NAME = 28, EVENTS = 8,
       UDP_GSO = 103, UDP_GRO_OPTION = 104 };
/* The room for the control messages of a datagram, and for the pktinfo among them; see pktinfo.py. */
enum { CONTROL = 88, PKTINFO = 40 };
/* Where the IP header is in a record: after the record length, the virtio header and Ethernet. */
enum { ETHERNET_AT = RECORD + VIRTIO, IP_AT = ETHERNET_AT + 14 };
/* The values of the ECN field. A mark is ECT_1, CE or 0; see protocol/ecn.py. */
enum { NOT_ECT, ECT_1, ECT_0, CE };
/* The largest batch with its headers; the smallest full datagram, with which a batch still has less than MAX_FRAGMENTS; and
 * how many datagrams are received before the other direction is served, about one burst of large batches. */
enum { MAX_SEALED = MAX_BATCH + MAX_FRAGMENTS * HEADER, MIN_DATAGRAM = 512, BURST_DATAGRAMS = 512 };
/* The held fragments of a batch, and one read after them. */
enum { MAX_RECEIVED = MAX_SEALED + UINT16_MAX };
/* The size of the route cache, and how many fragments in a row may arrive without GRO before Python relays them. */
enum { ROUTES = 32, UNCOALESCED = 8 };
/* Batching: after STREAK fast rounds in one direction, sleep PAUSE_NS after each round. */
enum { STREAK = 16, PAUSE_NS = 50000 };
static const double NACK_TAIL_S = 0.006, FAST_S = 0.0003, REPORT_S = 0.25, LONGEST_SLEEP_S = 30;

/* The kind of work that is passed to the slow path in Python. */
enum slow_path { NOTHING, OTHER, FRAME, TAP_ERROR, BATCH, DATAGRAMS, FRAMES };

struct counters {
	uint64_t next_to_send;     /* the counter of the next batch */
	int64_t highest_received;  /* the highest that was authenticated; -1 before the first */
};

/* A slot's statistics since the last collect_activity(); times are 0 without activity. */
struct activity {
	uint64_t sent, received;
	double last_frame_at, received_at, unanswered_since;
	uint32_t undelivered, unsent;
	int32_t undelivered_error, unsent_error;
};

/* The control message that sets the source IP; `length` is 0 if routing chooses the source. */
struct pktinfo {
	uint32_t length;
	uint8_t message[PKTINFO];
};

struct peer_slot {
	uint32_t serial;  /* changes with every session, so that entries of `macs` expire */
	uint32_t remote, size;
	bool is_reordering;  /* batches wait for a missing one, so newer ones must queue behind them */
	int descriptor;
	socklen_t name_length;
	uint8_t name[NAME];
	struct pktinfo pktinfo;
	struct counters *counters;
	void *sealer, *opener;
	struct activity activity;
};

struct mac_entry {
	uint8_t mac[MAC];
	uint16_t slot;
	uint32_t serial;
};

/* The next hop of the fragments that have this relay header and this source address. */
struct route {
	uint8_t header[RELAY], source[NAME], name[NAME];
	socklen_t source_length, name_length;
	int descriptor;
	struct pktinfo pktinfo;
};

/* A sent batch that is kept for retransmission. */
struct sent_datagram { uint32_t length; uint8_t datagram[]; };
struct sent_batch {
	uint32_t length, size;
	uint8_t datagrams[MAX_SEALED];
};

/* The receive state of one socket. */
struct rx_state {
	int descriptor;
	uint32_t size;            /* the length of a full datagram */
	uint32_t fragments;       /* how many of them a batch has at most */
	uint32_t held;            /* fragments of an incomplete batch, all of them full, at the start of `datagrams` */
	double held_until;
	uint32_t length, part;    /* the last read, after the held fragments: total and per-datagram length */
	uint32_t mark, held_mark; /* the ECN mark of the last read, and of the held fragments */
	uint32_t opened;          /* bytes of joined batches before it that were opened; then nothing is held */
	uint32_t uncoalesced;     /* relayed fragments since the last GRO batch, without the last one of each batch */
	uint8_t name[NAME];
	_Alignas(struct cmsghdr) uint8_t control[CONTROL];
	uint8_t *datagrams;       /* MAX_RECEIVED bytes */
};

struct deferred_event {
	uint8_t *header;     /* BATCH: the header that is authenticated with it */
	uint8_t *data;
	uint32_t length;
	uint32_t size;       /* DATAGRAMS: the length of each but the last */
	uint16_t descriptor; /* the socket that it came from */
	uint16_t mark;       /* its ECN mark */
	uint8_t name[NAME];  /* its sender */
};

struct path {
	struct deferred_event deferred;  /* this and the next two are first, because Python reads them */
	uint64_t active;       /* a bit for each slot with activity */
	uint8_t deferred_control[CONTROL];  /* DATAGRAMS: their control messages */
	int tap, poll, socket_count;
	uint32_t max_datagram, serial, next_small, next_large, small_bytes;
	bool merges;           /* whether the kernel accepts large UDP frames */
	bool is_quiet, sends_first;
	uint32_t sent, received;  /* batches since the last round */
	int streak;               /* rounds in a row that only sent, or as a negative number, only received */
	double last_round_at;
	double active_since;
	uint32_t numbers[PEER_SLOTS];
	struct peer_slot slots[PEER_SLOTS];
	struct mac_entry macs[MACS];
	uint32_t route_count;
	struct route routes[ROUTES];
	uint8_t *sent_datagrams;
	struct sent_batch *sent_batches;
	struct rx_state rx_states[MAX_SOCKETS];
	/* Each buffer is a separate allocation, so that AddressSanitizer detects an overflow. */
	uint8_t *plain, *opened;
	uint8_t *copied;  /* data for the slow path that cannot stay in place */
};

/* -- sealing -------------------------------------------------------------------------------------------------- */

/* The nonce of a batch: purpose 0 and its counter, big-endian. */
static void write_nonce(uint8_t nonce[NONCE], uint64_t counter)
{
	uint64_t number = htobe64(counter);
	memset(nonce, 0, NONCE - sizeof number);
	memcpy(nonce + NONCE - sizeof number, &number, sizeof number);
}

/* Seal the start of `plain` into datagrams of `size` bytes whose headers are written. */
static bool seal(struct path *path, struct peer_slot *slot, uint64_t counter, uint32_t length, uint8_t *datagrams,
		 uint32_t size)
{
	uint8_t nonce[NONCE];
	write_nonce(nonce, counter);
	return aes_gcm_seal(slot->sealer, nonce, path->plain, length, datagrams, size);
}

/* -- slots ---------------------------------------------------------------------------------------------------- */

static uint64_t bit(uint32_t slot)
{
	return (uint64_t)1 << slot;
}

static struct activity *mark_active(struct path *path, struct peer_slot *slot, double now)
{
	if (!path->active)
		path->active_since = now;
	path->active |= bit((uint32_t)(slot - path->slots));
	slot->activity.last_frame_at = now;
	return &slot->activity;
}

static struct mac_entry *mac_cache_entry(struct path *path, const uint8_t *mac)
{
	uint32_t low = (uint32_t)mac[2] << 24 | (uint32_t)mac[3] << 16 | (uint32_t)mac[4] << 8 | mac[5];
	return &path->macs[(low * 2654435761u >> 16) % MACS];
}

static struct peer_slot *slot_for_mac(struct path *path, const uint8_t *mac)
{
	struct mac_entry *known = mac_cache_entry(path, mac);
	struct peer_slot *slot = &path->slots[known->slot];
	return known->serial && known->serial == slot->serial && !memcmp(known->mac, mac, MAC) ? slot : NULL;
}

static struct peer_slot *slot_for_session(struct path *path, uint32_t number)
{
	for (uint32_t at = 0; at < PEER_SLOTS; at++)
		if (path->numbers[at] == number)
			return number ? &path->slots[at] : NULL;
	return NULL;
}

/* -- ECN ------------------------------------------------------------------------------------------------------ */

static uint32_t read_be16(const uint8_t *at)
{
	return (uint32_t)at[0] << 8 | at[1];
}

static void write_be16(uint8_t *at, uint32_t value)
{
	at[0] = (uint8_t)(value >> 8);
	at[1] = (uint8_t)value;
}

static uint32_t fold_checksum(uint32_t sum)
{
	sum = (sum & 0xFFFF) + (sum >> 16);
	return (sum & 0xFFFF) + (sum >> 16);
}

/* Return the length of the record at the start of `left` bytes, with its length field; 0 if it is incomplete. */
static uint32_t record_stride(const uint8_t *record, uint32_t left)
{
	uint32_t length;
	if (left < RECORD)
		return 0;
	memcpy(&length, record, RECORD);
	return le32toh(length) > left - RECORD ? 0 : RECORD + le32toh(length);
}

/* Return the position of the ECN field in the second byte of a record's IP header; -1 if the frame is not IP. */
static int ecn_shift(const uint8_t *record, uint32_t stride)
{
	uint32_t type = stride < IP_AT + 20 ? 0 : read_be16(record + IP_AT - 2);
	if (type == 0x0800)
		return 0;
	return type == 0x86DD ? 4 : -1;
}

/* Return the ECN field for the datagrams of a batch: that of its frames if they agree, and otherwise NOT_ECT. */
static int outer_ecn(const uint8_t *batch, uint32_t length)
{
	int common = NOT_ECT;
	for (uint32_t at = 0, stride; (stride = record_stride(batch + at, length - at)); at += stride) {
		int shift = ecn_shift(batch + at, stride), ecn = shift < 0 ? NOT_ECT : batch[at + IP_AT + 1] >> shift & CE;
		if (ecn == NOT_ECT || (at && ecn != common))
			return NOT_ECT;
		common = ecn;
	}
	return common;
}

/* Apply a mark to the frames of a batch. Return false at the first frame that must be dropped. */
static bool apply_mark(uint8_t *batch, uint32_t length, uint32_t mark)
{
	for (uint32_t at = 0, stride; (stride = record_stride(batch + at, length - at)); at += stride) {
		int shift = ecn_shift(batch + at, stride);
		if (shift < 0)
			continue;
		uint8_t *ip = batch + at + IP_AT;
		uint32_t previous_word = read_be16(ip), inner = ip[1] >> shift & CE;
		if (inner == NOT_ECT && mark == CE)
			return false;
		if (inner == NOT_ECT || inner == CE || inner == mark)
			continue;
		ip[1] ^= (uint8_t)((inner ^ mark) << shift);
		if (!shift)  /* the incremental update of the IPv4 checksum (RFC 1624) */
			write_be16(ip + 10, ~fold_checksum((read_be16(ip + 10) ^ 0xFFFF) + (previous_word ^ 0xFFFF) + read_be16(ip)));
	}
	return true;
}

/* -- sending -------------------------------------------------------------------------------------------------- */

static void write_header(uint8_t *header, uint32_t total, uint32_t index, uint32_t receiver, uint64_t counter)
{
	uint32_t first = htole32(DATA | total << 8 | index << 16), number = htole32(receiver);
	uint64_t order = htole64(counter);
	memcpy(header, &first, 4);
	memcpy(header + 4, &number, 4);
	memcpy(header + 8, &order, 8);
}

/* Write a control message, and return the room that it takes. */
static uint32_t write_control(uint8_t *at, int level, int type, const void *value, size_t length)
{
	struct cmsghdr head = { .cmsg_len = CMSG_LEN(length), .cmsg_level = level, .cmsg_type = type };
	memcpy(at, &head, sizeof head);
	memcpy(at + CMSG_LEN(0), value, length);
	return (uint32_t)CMSG_SPACE(length);
}

/* Send datagrams of `size` bytes, the last of which may be shorter, in as few calls as the kernel allows. */
static bool send_burst(int descriptor, uint8_t *name, socklen_t name_length, const struct pktinfo *pktinfo, int ecn,
                       uint8_t *datagrams, uint32_t length, uint32_t size)
{
	_Alignas(struct cmsghdr) uint8_t control[CONTROL] = { 0 };
	uint16_t value = (uint16_t)size;
	uint32_t without_gso = pktinfo->length;
	memcpy(control, pktinfo->message, pktinfo->length);
	if (ecn && name_length == sizeof(struct sockaddr_in))
		without_gso += write_control(control + without_gso, IPPROTO_IP, IP_TOS, &ecn, sizeof ecn);
	else if (ecn)
		without_gso += write_control(control + without_gso, IPPROTO_IPV6, IPV6_TCLASS, &ecn, sizeof ecn);
	uint32_t with_gso = without_gso + write_control(control + without_gso, IPPROTO_UDP, UDP_GSO, &value, sizeof value);
	uint32_t most = size * (MAX_DATAGRAM / size < MAX_SEGMENTS ? MAX_DATAGRAM / size : MAX_SEGMENTS);
	if (length <= MAX_DATAGRAM && length <= size * MAX_SEGMENTS)
		most = length;
	for (uint32_t at = 0; at < length; at += most) {
		struct iovec part = { datagrams + at, length - at < most ? length - at : most };
		struct msghdr message = { .msg_name = name, .msg_namelen = name_length, .msg_iov = &part,
			.msg_iovlen = 1, .msg_control = control, .msg_controllen = part.iov_len > size ? with_gso : without_gso };
		if (sendmsg(descriptor, &message, MSG_DONTWAIT) < 0)
			return false;
	}
	return true;
}

static bool send_small(struct path *path, struct peer_slot *slot, uint64_t counter, uint32_t length, int ecn)
{
	struct sent_datagram *kept =
		(struct sent_datagram *)(path->sent_datagrams + (size_t)path->next_small * path->small_bytes);
	path->next_small = (path->next_small + 1) % RESEND_SMALL;
	write_header(kept->datagram, 1, 0, slot->remote, counter);
	kept->length = HEADER + length + TAG;
	if (!seal(path, slot, counter, length, kept->datagram, slot->size))
		return false;
	if (slot->pktinfo.length || ecn)
		return send_burst(slot->descriptor, slot->name, slot->name_length, &slot->pktinfo, ecn, kept->datagram,
		                  kept->length, slot->size);
	return sendto(slot->descriptor, kept->datagram, kept->length, MSG_DONTWAIT, (struct sockaddr *)slot->name,
	              slot->name_length) >= 0;
}

static bool send_large(struct path *path, struct peer_slot *slot, uint64_t counter, uint32_t length, uint32_t total,
                       int ecn)
{
	struct sent_batch *kept = &path->sent_batches[path->next_large];
	path->next_large = (path->next_large + 1) % RESEND_RING;
	kept->length = length + TAG + total * HEADER;
	kept->size = slot->size;
	for (uint32_t index = 0; index < total; index++)
		write_header(kept->datagrams + index * kept->size, total, index, slot->remote, counter);
	return seal(path, slot, counter, length, kept->datagrams, kept->size) &&
	       send_burst(slot->descriptor, slot->name, slot->name_length, &slot->pktinfo, ecn, kept->datagrams, kept->length,
	                  kept->size);
}

/* Seal and send the first `length` bytes of `plain`. */
static void send_batch(struct path *path, struct peer_slot *slot, uint32_t length, double now)
{
	uint32_t room = slot->size - HEADER, total = (length + TAG + room - 1) / room;
	uint64_t counter = slot->counters->next_to_send++;
	struct activity *activity = mark_active(path, slot, now);
	activity->sent += length;
	path->sent++;
	if (activity->unanswered_since == 0)
		activity->unanswered_since = now;
	int ecn = outer_ecn(path->plain, length);
	errno = 0;
	if (total == 1 ? send_small(path, slot, counter, length, ecn) : send_large(path, slot, counter, length, total, ecn))
		return;
	activity->unsent++;
	activity->unsent_error = errno;
}

/* Send the frames that are waiting, up to a burst. A batch contains frames for one peer that were waiting together. */
static enum slow_path send_frames(struct path *path, double now)
{
	uint8_t *plain = path->plain;
	struct peer_slot *target = NULL;
	uint32_t filled = 0, frames = 0, enough = path->is_quiet ? 0 : AGGREGATE;
	enum slow_path left = NOTHING;
	for (int batches = 0; batches < BURST;) {
		ssize_t got = read(path->tap, plain + filled + RECORD, MAX_FRAME);
		if (got < 0) {
			left = errno == EAGAIN || errno == EINTR ? NOTHING : TAP_ERROR;
			break;
		}
		frames++;
		struct peer_slot *slot = got < VIRTIO + MAC ? NULL : slot_for_mac(path, plain + filled + RECORD + VIRTIO);
		uint32_t end = filled + RECORD + (uint32_t)got, record = htole32((uint32_t)got);
		memcpy(plain + filled, &record, RECORD);
		if (filled && (slot != target || end > MAX_BATCH - TAG)) {
			send_batch(path, target, filled, now);
			batches++;
			end -= filled;
			memmove(plain, plain + filled, end);
			filled = 0;
		}
		if (!slot) {
			path->deferred.data = plain + RECORD;
			path->deferred.length = (uint32_t)got;
			left = FRAME;
			break;
		}
		target = slot;
		filled = end;
		if (filled < enough)
			continue;
		send_batch(path, target, filled, now);
		batches++;
		filled = 0;
		enough = AGGREGATE;
	}
	path->is_quiet = frames < 2;
	if (filled)
		send_batch(path, target, filled, now);
	return left;
}

/* -- delivering ------------------------------------------------------------------------------------------------ */

enum { UDP_BYTES = 8, UDP = 17, NEEDS_CHECKSUM = 1, GSO_UDP = 5, CHECKSUM_AT = 6, MAX_MERGED = 65000 };

static uint32_t add_words(uint32_t sum, const uint8_t *data, uint32_t length)
{
	for (uint32_t at = 0; at < length; at += 2)
		sum += read_be16(data + at);
	return sum;
}

static void write_virtio(uint8_t *at, uint32_t gso_type, uint32_t header, uint32_t segment, uint32_t udp_at)
{
	const uint16_t fields[4] = { htole16((uint16_t)header), htole16((uint16_t)segment), htole16((uint16_t)udp_at),
	                             htole16(CHECKSUM_AT) };
	at[0] = NEEDS_CHECKSUM;
	at[1] = (uint8_t)gso_type;
	memcpy(at + 2, fields, sizeof fields);
}

/* Return the length of the IP header if a record is a single UDP frame whose checksum is offloaded, else 0. */
static uint32_t udp_ip_header_length(const uint8_t *record, uint32_t stride)
{
	uint8_t alone[VIRTIO];
	const uint8_t *ip = record + IP_AT;
	for (uint32_t header = 20; header <= 40; header += 20) {
		write_virtio(alone, 0, 0, 0, 14 + header);
		if (stride <= IP_AT + header + UDP_BYTES || memcmp(record + RECORD, alone, VIRTIO))
			continue;
		uint32_t type = read_be16(record + IP_AT - 2), length = stride - IP_AT - header;
		if (read_be16(ip + header + 4) != length)
			return 0;
		if (header == 40)
			return type == 0x86DD && read_be16(ip + 4) == length && ip[6] == UDP ? header : 0;
		return type == 0x0800 && ip[0] == 0x45 && read_be16(ip + 2) == length + 20 && !(read_be16(ip + 6) & ~0x4000u) &&
		       ip[9] == UDP ? header : 0;
	}
	return 0;
}

/* Return whether two such frames are of one flow: everything but identification and checksums is equal. */
static bool is_same_flow(const uint8_t *one, const uint8_t *other, uint32_t ip_bytes)
{
	if (ip_bytes == 40)
		return !memcmp(one, other, IP_AT + 46);
	return !memcmp(one, other, IP_AT + 4) && !memcmp(one + IP_AT + 6, other + IP_AT + 6, 4) &&
	       !memcmp(one + IP_AT + 12, other + IP_AT + 12, 14);
}

/* Turn the headers of the first of `count` equal frames into those of one frame that the kernel may segment. */
static void write_merged_headers(uint8_t *record, uint32_t ip_bytes, uint32_t payload, uint32_t count)
{
	uint8_t *ip = record + IP_AT, *udp = ip + ip_bytes;
	uint32_t length = UDP_BYTES + payload * count, addresses = ip_bytes == 40 ? 32 : 8;
	write_virtio(record + RECORD, GSO_UDP, 14 + ip_bytes + UDP_BYTES, payload, 14 + ip_bytes);
	write_be16(udp + 4, length);
	write_be16(udp + 6, fold_checksum(add_words(UDP + length, udp - addresses, addresses)));
	if (ip_bytes == 40) {
		write_be16(ip + 4, length);
		return;
	}
	write_be16(ip + 2, length + 20);
	write_be16(ip + 10, 0);
	write_be16(ip + 10, ~fold_checksum(add_words(0, ip, 20)));
}

/* Write the frame at the start of `record`, and the equal ones after it as one; return the length of all of them. */
static uint32_t write_frames(struct path *path, struct peer_slot *slot, uint8_t *record, uint32_t stride, uint32_t left)
{
	uint32_t ip_bytes = path->merges && stride < left ? udp_ip_header_length(record, stride) : 0, count = 1;
	uint32_t headers = IP_AT + ip_bytes + UDP_BYTES, payload = stride - headers;
	if (ip_bytes) {
		uint32_t most = MAX_MERGED / payload < MAX_SEGMENTS ? MAX_MERGED / payload : MAX_SEGMENTS;
		while (count < most && (count + 1) * stride <= left && is_same_flow(record, record + count * stride, ip_bytes))
			count++;
	}
	struct iovec parts[1 + MAX_SEGMENTS] = { { record + RECORD, stride - RECORD } };
	for (uint32_t at = 1; at < count; at++)
		parts[at] = (struct iovec){ record + at * stride + headers, payload };
	if (count > 1)
		write_merged_headers(record, ip_bytes, payload, count);
	if (writev(path->tap, parts, (int)count) < 0) {
		slot->activity.undelivered += count;
		slot->activity.undelivered_error = errno;
	}
	return count * stride;
}

/* Deliver the frames of a batch that was opened. Leave incomplete records and ECN drops to Python, which counts them. */
static enum slow_path deliver(struct path *path, struct peer_slot *slot, uint32_t length, uint32_t mark)
{
	bool has_drop = mark && !apply_mark(path->opened, length, mark);
	for (uint32_t at = 0; at < length;) {
		uint32_t left = length - at, stride = record_stride(path->opened + at, left);
		if (!stride || has_drop) {
			path->deferred = (struct deferred_event){ .data = path->opened + at, .length = left,
				.descriptor = (uint16_t)slot->descriptor, .mark = (uint16_t)mark };
			return FRAMES;
		}
		at += write_frames(path, slot, path->opened + at, stride, left);
	}
	return NOTHING;
}

/* -- receiving ------------------------------------------------------------------------------------------------ */

/* Expect full datagrams of this size. */
static void set_datagram_size(struct rx_state *rx, uint32_t size)
{
	rx->size = size;
	rx->fragments = MAX_SEALED / size + 1 < MAX_FRAGMENTS ? MAX_SEALED / size + 1 : MAX_FRAGMENTS;
}

/* Expect the size of the batch that begins with the last read: each peer has its own. */
static void adapt_datagram_size(const struct path *path, struct rx_state *rx)
{
	const uint8_t *header = rx->datagrams;
	if (rx->part == rx->size || rx->part < MIN_DATAGRAM || rx->part > path->max_datagram || header[0] != DATA)
		return;
	if (header[2] + 1 < header[1] || rx->part > rx->size)  /* only the last fragment may be shorter */
		set_datagram_size(rx, rx->part);
}

/* Take the GRO segment size and the ECN mark of the last read from its control messages. */
static void read_control(struct rx_state *rx, struct msghdr *message)
{
	int size = 0, tos = 0;
	for (struct cmsghdr *head = CMSG_FIRSTHDR(message); head; head = CMSG_NXTHDR(message, head))
		if (head->cmsg_level == IPPROTO_UDP && head->cmsg_type == UDP_GRO_OPTION)
			memcpy(&size, CMSG_DATA(head), sizeof size);
		else if (head->cmsg_level == IPPROTO_IP && head->cmsg_type == IP_TOS)
			tos = *CMSG_DATA(head);
		else if (head->cmsg_level == IPPROTO_IPV6 && head->cmsg_type == IPV6_TCLASS)
			memcpy(&tos, CMSG_DATA(head), sizeof tos);
	rx->part = size > 0 ? (uint32_t)size : 0;
	rx->mark = tos & ECT_1 ? (uint32_t)tos & CE : 0;
}

/* Receive a datagram, or several that the kernel coalesced, after the held ones. Return false if none is queued. */
static bool receive_next(struct rx_state *rx)
{
	struct iovec room = { rx->datagrams + rx->held * rx->size, UINT16_MAX };
	struct msghdr message = { .msg_name = rx->name, .msg_namelen = NAME, .msg_iov = &room, .msg_iovlen = 1,
		.msg_control = rx->control, .msg_controllen = CONTROL };
	ssize_t got = recvmsg(rx->descriptor, &message, MSG_DONTWAIT);
	if (got < 0)
		return false;
	rx->length = (uint32_t)got;
	read_control(rx, &message);
	if (!rx->part)
		rx->part = rx->length ? rx->length : 1;
	return true;
}

static enum slow_path defer(struct path *path, const struct rx_state *rx, uint8_t *data, uint32_t length, uint32_t size,
                            uint32_t mark, enum slow_path what)
{
	path->deferred = (struct deferred_event){ .data = data, .length = length, .size = size,
		.descriptor = (uint16_t)rx->descriptor, .mark = (uint16_t)mark };
	memcpy(path->deferred.name, rx->name, NAME);
	memcpy(path->deferred_control, rx->control, CONTROL);
	return what;
}

/* Leave the held fragments to Python, which will request the rest, and move what arrived after them to the front. */
static enum slow_path defer_held(struct path *path, struct rx_state *rx)
{
	uint32_t length = rx->held * rx->size;
	memcpy(path->copied, rx->datagrams, length);
	memmove(rx->datagrams, rx->datagrams + length, rx->length);
	rx->held = 0;
	return defer(path, rx, path->copied, length, rx->size, rx->held_mark, DATAGRAMS);
}

/* Return whether two headers are those of fragments of one batch. */
static bool is_same_batch(const uint8_t *one, const uint8_t *other)
{
	return one[0] == DATA && other[0] == DATA && one[1] == other[1] && !memcmp(one + 4, other + 4, HEADER - 4);
}

/* Return whether the last read consists of fragments of one batch with the expected lengths. */
static bool has_expected_layout(const struct rx_state *rx, uint32_t count)
{
	const uint8_t *first = rx->datagrams + rx->held * rx->size, *last = first + (count - 1) * rx->size;
	uint32_t rest = rx->length - (count - 1) * rx->size;
	return (rx->part == rx->size || (count == 1 && rx->part == rx->length)) && rest > HEADER &&
	       is_same_batch(first, last) && last[1] <= rx->fragments && last[2] < last[1] &&
	       (last[2] + 1 == last[1] || rest == rx->size);
}

/* Pass unexpected datagrams to Python. */
static enum slow_path defer_unexpected(struct path *path, struct rx_state *rx)
{
	uint32_t length = rx->length;
	rx->length = 0;
	return defer(path, rx, rx->datagrams, length, rx->part, rx->mark, DATAGRAMS);
}

/* Leave a batch to Python, without the headers between its parts. */
static enum slow_path defer_batch(struct path *path, struct rx_state *rx, uint8_t *datagrams, uint32_t length, uint32_t mark)
{
	uint8_t *out = path->copied;
	for (uint32_t at = 0; at < length; at += rx->size) {
		uint32_t some = length - at < rx->size ? length - at : rx->size;
		memcpy(out, datagrams + at + HEADER, some - HEADER);
		out += some - HEADER;
	}
	defer(path, rx, path->copied, (uint32_t)(out - path->copied), length, mark, BATCH);
	path->deferred.header = datagrams;
	return BATCH;
}

/* Open the batch that `count` datagrams contain, if it is the next one of a slot; leave it to Python otherwise. */
static enum slow_path open_batch(struct path *path, struct rx_state *rx, uint8_t *datagrams, uint32_t count, uint32_t length,
                                 uint32_t mark, double now)
{
	uint32_t receiver, sealed = length - count * HEADER;
	uint64_t counter;
	uint8_t nonce[NONCE];
	memcpy(&receiver, datagrams + 4, 4);
	memcpy(&counter, datagrams + 8, 8);
	counter = le64toh(counter);
	write_nonce(nonce, counter);
	struct peer_slot *slot = slot_for_session(path, le32toh(receiver));
	if (sealed <= TAG || sealed > MAX_BATCH || !slot || slot->is_reordering || slot->descriptor != rx->descriptor ||
	    counter != (uint64_t)(slot->counters->highest_received + 1) || memcmp(slot->name, rx->name, slot->name_length) ||
	    !aes_gcm_open(slot->opener, nonce, datagrams, rx->size, sealed - TAG, path->opened))
		return defer_batch(path, rx, datagrams, length, mark);
	slot->counters->highest_received++;
	struct activity *activity = mark_active(path, slot, now);
	activity->received += sealed - TAG;
	path->received++;
	activity->received_at = now;
	activity->unanswered_since = 0;
	return deliver(path, slot, sealed - TAG, mark);
}

/* Return whether the kernel has coalesced small batches, each in a datagram of its own, such as TCP ACKs. */
static bool has_coalesced_batches(const struct rx_state *rx)
{
	const uint8_t *header = rx->datagrams;
	return rx->opened || (!rx->held && rx->part < rx->length && rx->part > HEADER &&
	                         rx->part <= rx->size && header[0] == DATA && header[1] == 1);
}

/* Decrypt coalesced batches until one needs the slow path. */
static enum slow_path open_coalesced_batches(struct path *path, struct rx_state *rx, double now)
{
	enum slow_path left = NOTHING;
	while (rx->length && !left) {
		uint8_t *datagram = rx->datagrams + rx->opened;
		uint32_t some = rx->length < rx->part ? rx->length : rx->part;
		bool is_batch = some > HEADER && datagram[0] == DATA && datagram[1] == 1 && !datagram[2];
		if (!is_batch)
			some = rx->length;
		rx->opened += some;
		rx->length -= some;
		left = is_batch ? open_batch(path, rx, datagram, 1, some, rx->mark, now)
		               : defer(path, rx, datagram, some, rx->part, rx->mark, DATAGRAMS);
	}
	if (!rx->length)
		rx->opened = 0;
	return left;
}

/* Return the cached route of the last read; NULL unless all its datagrams are fragments with that route's header. */
static struct route *route_of(struct path *path, const struct rx_state *rx, const uint8_t *datagrams)
{
	if (datagrams[0] == DATA || rx->length <= RELAY + HEADER || rx->part <= RELAY + HEADER || rx->part > path->max_datagram)
		return NULL;
	for (struct route *route = path->routes; route < path->routes + path->route_count; route++) {
		if (memcmp(route->header, datagrams, RELAY) || memcmp(route->source, rx->name, route->source_length))
			continue;
		for (uint32_t at = 0; at < rx->length; at += rx->part)
			if (rx->length - at <= RELAY + HEADER || memcmp(route->header, datagrams + at, RELAY) ||
			    datagrams[at + RELAY] != DATA)
				return NULL;
		return route;
	}
	return NULL;
}

static void write_hops(const struct rx_state *rx, uint8_t *datagrams, int hops)
{
	for (uint32_t at = 0; at < rx->length; at += rx->part)
		datagrams[at + HOPS_AT] = (uint8_t)hops;
}

/* Forward the last read on its cached route. Return false, with the datagrams unchanged, if they were not forwarded. */
static bool relay(struct path *path, struct rx_state *rx)
{
	uint8_t *datagrams = rx->datagrams + rx->held * rx->size;
	struct route *route = route_of(path, rx, datagrams);
	if (!route)
		return false;
	/* Without GRO, Python is faster: it receives a batch's fragments with one call, and sends them with one call. */
	if (rx->part < rx->length)
		rx->uncoalesced = 0;
	else if (datagrams[RELAY + 2] + 1 < datagrams[RELAY + 1] && ++rx->uncoalesced > UNCOALESCED)
		return false;
	write_hops(rx, datagrams, route->header[HOPS_AT] - 1);
	if (!send_burst(route->descriptor, route->name, route->name_length, &route->pktinfo, NOT_ECT, datagrams, rx->length,
	                rx->part)) {
		write_hops(rx, datagrams, route->header[HOPS_AT]);
		return false;
	}
	path->streak = 0;  /* relayed traffic may be request-response traffic, which pause_for_batching() must not delay */
	return true;
}

/* Receive what is waiting at a socket, up to a burst. */
static enum slow_path receive(struct path *path, struct rx_state *rx, double now)
{
	for (uint32_t datagrams = 0; datagrams < BURST_DATAGRAMS;) {
		if (!rx->length && !receive_next(rx))
			return NOTHING;
		if (path->route_count && !rx->opened && relay(path, rx)) {
			datagrams += (rx->length + rx->part - 1) / rx->part;
			rx->length = 0;
			continue;
		}
		if (!rx->held && !rx->opened)
			adapt_datagram_size(path, rx);
		if (has_coalesced_batches(rx)) {
			datagrams += rx->length / rx->part;
			enum slow_path left = open_coalesced_batches(path, rx, now);
			if (left)
				return left;
			continue;
		}
		uint32_t count = (rx->length + rx->size - 1) / rx->size;
		bool fits = count && has_expected_layout(rx, count);
		if (rx->held && (!fits || !is_same_batch(rx->datagrams, rx->datagrams + rx->held * rx->size)))
			return defer_held(path, rx);
		if (!fits)
			return defer_unexpected(path, rx);
		uint32_t length = rx->held * rx->size + rx->length;
		rx->held_mark = rx->mark | (rx->held ? rx->held_mark : 0);
		rx->held += count;
		rx->length = 0;
		datagrams += count;
		const uint8_t *first = rx->datagrams, *last = first + (rx->held - 1) * rx->size;
		if (!first[2] && last[2] + 1 < last[1] && rx->held < last[1]) {
			rx->held_until = now + NACK_TAIL_S;
			continue;
		}
		if (!first[2] && rx->held == last[1]) {
			rx->held = 0;
			enum slow_path left = open_batch(path, rx, rx->datagrams, last[1], length, rx->held_mark, now);
			if (left)
				return left;
			continue;
		}
		rx->held = 0;
		return defer(path, rx, rx->datagrams, length, rx->size, rx->held_mark, DATAGRAMS);
	}
	return NOTHING;
}

/* -- exported functions ---------------------------------------------------------------------------------------- */

void destroy(struct path *path)
{
	for (uint32_t at = 0; at < PEER_SLOTS; at++) {
		aes_gcm_destroy(path->slots[at].sealer);
		aes_gcm_destroy(path->slots[at].opener);
	}
	free(path->sent_datagrams);
	free(path->sent_batches);
	for (uint32_t at = 0; at < MAX_SOCKETS; at++)
		free(path->rx_states[at].datagrams);
	free(path->plain);
	free(path->opened);
	free(path->copied);
	free(path);
}

/* Return the state of a new path, or NULL if memory or OpenSSL is missing. `most` is the largest size of a datagram. */
struct path *create(int tap, int poll, uint32_t most, bool merges)
{
	if (!aes_gcm_load())
		return NULL;
	struct path *path = calloc(1, sizeof *path);
	if (!path)
		return NULL;
	path->tap = tap;
	path->poll = poll;
	path->max_datagram = most;
	path->merges = merges;
	path->is_quiet = true;
	path->small_bytes = (uint32_t)(sizeof(struct sent_datagram) + most + 7) & ~7u;
	path->sent_datagrams = calloc(RESEND_SMALL, path->small_bytes);
	path->sent_batches = calloc(RESEND_RING, sizeof *path->sent_batches);
	path->plain = malloc(MAX_BATCH + MAX_FRAME + RECORD);
	path->opened = malloc(MAX_BATCH);
	path->copied = malloc(MAX_RECEIVED);
	bool is_complete = path->sent_datagrams && path->sent_batches && path->plain && path->opened && path->copied;
	for (uint32_t at = 0; at < MAX_SOCKETS; at++) {
		path->rx_states[at].datagrams = calloc(1, MAX_RECEIVED);
		is_complete = is_complete && path->rx_states[at].datagrams;
	}
	for (uint32_t at = 0; at < PEER_SLOTS; at++) {
		path->slots[at].sealer = aes_gcm_create();
		path->slots[at].opener = aes_gcm_create();
		is_complete = is_complete && path->slots[at].sealer && path->slots[at].opener;
	}
	if (is_complete)
		return path;
	destroy(path);
	return NULL;
}

void add_socket(struct path *path, int descriptor)
{
	struct rx_state *rx = &path->rx_states[path->socket_count++];
	rx->descriptor = descriptor;
	set_datagram_size(rx, path->max_datagram);
}

/* Set up a slot to a peer; return false if its datagram size or keys are unusable. */
bool open_slot(struct path *path, uint32_t at, struct counters *counters, uint32_t local, uint32_t remote,
               const uint8_t *seals, const uint8_t *opens, int descriptor, const uint8_t *name, uint32_t name_length,
               uint32_t size, const uint8_t *pktinfo, uint32_t pktinfo_length)
{
	struct peer_slot *slot = &path->slots[at];
	if (size < MIN_DATAGRAM || size > path->max_datagram || !aes_gcm_set_key(slot->sealer, seals, true) ||
	    !aes_gcm_set_key(slot->opener, opens, false))
		return false;
	slot->serial = ++path->serial;
	slot->remote = remote;
	slot->size = size;
	slot->is_reordering = false;
	slot->descriptor = descriptor;
	slot->name_length = name_length;
	memcpy(slot->name, name, name_length);
	slot->pktinfo.length = pktinfo_length;
	memcpy(slot->pktinfo.message, pktinfo, pktinfo_length);
	slot->counters = counters;
	memset(&slot->activity, 0, sizeof slot->activity);
	path->numbers[at] = local;
	return true;
}

/* End a slot and wipe its keys. */
void close_slot(struct path *path, uint32_t at)
{
	aes_gcm_wipe(path->slots[at].sealer);
	aes_gcm_wipe(path->slots[at].opener);
	path->slots[at].serial = 0;
	path->numbers[at] = 0;
	path->active &= ~bit(at);
}

/* Pass all batches of the slots in this bit set to Python, which queues them behind a missing batch. */
void set_reordering_slots(struct path *path, uint64_t set)
{
	for (uint32_t at = 0; at < PEER_SLOTS; at++)
		path->slots[at].is_reordering = set & bit(at);
}

/* Send frames to this MAC on a slot, for as long as the slot exists. */
void map_mac_to_slot(struct path *path, const uint8_t *mac, uint32_t at)
{
	struct mac_entry *known = mac_cache_entry(path, mac);
	memcpy(known->mac, mac, MAC);
	known->slot = (uint16_t)at;
	known->serial = path->slots[at].serial;
}

void flush_macs(struct path *path)
{
	memset(path->macs, 0, sizeof path->macs);
}

/* Relay the fragments with this relay header from `source` to `name`; return false if the route cache is full. */
bool add_route(struct path *path, const uint8_t *header, const uint8_t *source, uint32_t source_length, int descriptor,
               const uint8_t *name, uint32_t name_length, const uint8_t *pktinfo, uint32_t pktinfo_length)
{
	if (path->route_count == ROUTES)
		return false;
	struct route *route = &path->routes[path->route_count++];
	*route = (struct route){ .source_length = source_length, .name_length = name_length, .descriptor = descriptor };
	memcpy(route->header, header, RELAY);
	memcpy(route->source, source, source_length);
	memcpy(route->name, name, name_length);
	route->pktinfo.length = pktinfo_length;
	memcpy(route->pktinfo.message, pktinfo, pktinfo_length);
	return true;
}

void flush_routes(struct path *path)
{
	path->route_count = 0;
}

/* Copy and reset the statistics of a slot. */
void collect_activity(struct path *path, uint32_t at, struct activity *into)
{
	*into = path->slots[at].activity;
	memset(&path->slots[at].activity, 0, sizeof *into);
	path->active &= ~bit(at);
}

/* After BATCH: leave the datagrams that the batch arrived in. */
void split_batch(struct path *path)
{
	for (int at = 0; at < path->socket_count; at++) {
		struct rx_state *rx = &path->rx_states[at];
		if (rx->descriptor != path->deferred.descriptor)
			continue;
		defer(path, rx, path->deferred.header, path->deferred.size, rx->size, path->deferred.mark, DATAGRAMS);
		return;
	}
}

/* Find a sent batch that is still kept. Return its datagrams, and their total and per-datagram length. */
const uint8_t *find_sent_batch(struct path *path, uint32_t receiver, uint64_t counter, uint32_t *length, uint32_t *size)
{
	uint8_t expected[HEADER];
	write_header(expected, 0, 0, receiver, counter);
	for (uint32_t at = 0; at < RESEND_SMALL; at++) {
		const struct sent_datagram *kept =
			(struct sent_datagram *)(path->sent_datagrams + (size_t)at * path->small_bytes);
		if (kept->length && !memcmp(kept->datagram + 4, expected + 4, 12)) {
			*length = *size = kept->length;
			return kept->datagram;
		}
	}
	for (uint32_t at = 0; at < RESEND_RING; at++) {
		struct sent_batch *kept = &path->sent_batches[at];
		if (kept->length && !memcmp(kept->datagrams + 4, expected + 4, 12)) {
			*length = kept->length;
			*size = kept->size;
			return kept->datagrams;
		}
	}
	return NULL;
}

/* Forward up to one burst in each direction. Stop at the first item that needs the slow path. */
enum slow_path forward_burst(struct path *path, double now)
{
	/* Start with the other direction after each interruption, so that neither starves. */
	enum slow_path left = path->sends_first ? send_frames(path, now) : NOTHING;
	bool sent_first = path->sends_first;
	path->sends_first = false;
	for (int at = 0; at < path->socket_count && !left; at++) {
		struct rx_state *rx = &path->rx_states[at];
		left = receive(path, rx, now);
		if (!left && rx->held && rx->held_until <= now)
			left = defer_held(path, rx);
		path->sends_first = left != NOTHING;
	}
	return left || sent_first ? left : send_frames(path, now);
}

static double clock_s(void)
{
	struct timespec at;
	clock_gettime(CLOCK_MONOTONIC, &at);
	return (double)at.tv_sec + (double)at.tv_nsec / 1e9;
}

static bool is_data_descriptor(const struct path *path, int descriptor)
{
	for (int at = 0; at < path->socket_count; at++)
		if (path->rx_states[at].descriptor == descriptor)
			return true;
	return descriptor == path->tap;
}

/*
 * While frames arrive fast in one direction only, sleep briefly, so that the next round gets a larger batch, which costs
 * far less. Request-response traffic flows in both directions and is not delayed.
 */
static void pause_for_batching(struct path *path, double now)
{
	bool is_fast = now - path->last_round_at < FAST_S;
	if (path->sent && !path->received && is_fast)
		path->streak = path->streak > 0 ? path->streak + 1 : 1;
	else if (path->received && !path->sent && is_fast)
		path->streak = path->streak < 0 ? path->streak - 1 : -1;
	else
		path->streak = 0;
	path->sent = path->received = 0;
	path->last_round_at = now;
	if (abs(path->streak) >= STREAK)
		nanosleep(&(struct timespec){ .tv_nsec = PAUSE_NS }, NULL);
}

/* Forward frames until the slow path is needed, another descriptor is ready (OTHER), or `until` is reached. */
enum slow_path forward(struct path *path, double until)
{
	for (double now = clock_s();;) {
		double deadline = until;
		if (path->active && path->active_since + REPORT_S < deadline)
			deadline = path->active_since + REPORT_S;
		bool is_due = now >= deadline, has_frames = false, has_other = false;
		for (int at = 0; at < path->socket_count; at++) {
			const struct rx_state *rx = &path->rx_states[at];
			has_frames = has_frames || rx->length;
			if (rx->held && rx->held_until < deadline)
				deadline = rx->held_until;
		}
		double wait = has_frames || now >= deadline ? 0 : deadline - now < LONGEST_SLEEP_S ? deadline - now : LONGEST_SLEEP_S;
		struct epoll_event events[EVENTS];
		int count = epoll_wait(path->poll, events, EVENTS, (int)(wait * 1000 + 0.999));
		now = clock_s();
		for (int at = 0; at < count; at++)
			if (is_data_descriptor(path, events[at].data.fd))
				has_frames = true;
			else
				has_other = true;
		if (has_frames || now >= deadline) {
			enum slow_path left = forward_burst(path, now);
			if (left)
				return left;
			pause_for_batching(path, now);
		}
		if (has_other)
			return OTHER;
		if (is_due || count < 0)
			return NOTHING;
	}
}
