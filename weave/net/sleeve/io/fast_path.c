/*
 * The sleeve's fast path: forwards batches to and from directly reachable peers without entering Python.
 *
 *   TAP device -> send_frames() -> UDP      frames to a MAC that is mapped to a peer slot
 *   UDP -> receive() -> TAP device          the next batch of a slot's session, with nothing missing
 *   UDP -> relay() -> UDP                   fragments between two other peers, on a route that Python has approved
 *
 * A peer slot is one session and the address of its peer. Everything else is passed to the slow path: the functions return
 * what it is (enum left), and fast_path.py handles it with the code that also runs where this library is not built.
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
enum { PEER_SLOTS = 64, MACS = 1024, INLETS = 2, MAX_FRAME = 65600, NAME = 28, EVENTS = 8,
       UDP_GSO = 103, UDP_JOINED = 104 };
/* The largest batch with its headers; the smallest full datagram, with which a batch still has less than MAX_FRAGMENTS; and
 * how many datagrams are received before the other direction is served, about one burst of large batches. */
enum { MAX_SEALED = MAX_BATCH + MAX_FRAGMENTS * HEADER, LEAST_SIZE = 512, BURST_DATAGRAMS = 512 };
/* The held fragments of a batch, and one read after them. */
enum { MAX_RECEIVED = MAX_SEALED + UINT16_MAX };
/* The size of the route cache, and how many fragments in a row may arrive without GRO before Python relays them. */
enum { ROUTES = 32, UNCOALESCED = 8 };
/* Batching: after STREAK fast rounds in one direction, sleep PAUSE_NS after each round. */
enum { STREAK = 16, PAUSE_NS = 50000 };
static const double NACK_TAIL_S = 0.006, FAST_S = 0.0003, REPORT_S = 0.25, LONGEST_SLEEP_S = 30;

/* The kind of work that is passed to the slow path in Python. */
enum left { NOTHING, OTHER, FRAME, TAP_ERROR, BATCH, DATAGRAMS, FRAMES };

struct counters {
	uint64_t sent;    /* the counter of the next batch */
	int64_t highest;  /* the highest that was authenticated; -1 before the first */
};

/* A slot's statistics since the last collect(); times are 0 without activity. */
struct activity {
	uint64_t sent, received;
	double frames_at, received_at, unanswered_since;
	uint32_t undelivered, unsent;
	int32_t undelivered_error, unsent_error;
};

struct peer_slot {
	uint32_t serial;  /* changes with every session, so that entries of `macs` expire */
	uint32_t remote, size;
	bool is_held;     /* batches wait for a missing one, so newer ones must queue behind them */
	int descriptor;
	socklen_t name_length;
	uint8_t name[NAME];
	struct counters *counters;
	void *sealer, *opener;
	struct activity activity;
};

struct known_mac {
	uint8_t mac[MAC];
	uint16_t slot;
	uint32_t serial;
};

/* The next hop of the fragments that have this relay header and this source address. */
struct route {
	uint8_t header[RELAY], source[NAME], name[NAME];
	socklen_t source_length, name_length;
	int descriptor;
};

/* A sent batch that is kept for retransmission. */
struct small { uint32_t length; uint8_t datagram[]; };
struct large {
	uint32_t length, size;
	uint8_t datagrams[MAX_SEALED];
};

/* The receive state of one socket. */
struct inlet {
	int descriptor;
	uint32_t size;            /* the length of a full datagram */
	uint32_t fragments;       /* how many of them a batch has at most */
	uint32_t held;            /* fragments of an incomplete batch, all of them full, at the start of `datagrams` */
	double held_until;
	uint32_t length, part;    /* the last read, after the held fragments: total and per-datagram length */
	uint32_t opened;          /* bytes of joined batches before it that were opened; then nothing is held */
	uint32_t uncoalesced;     /* relayed fragments since the last GRO batch, without the last one of each batch */
	uint8_t name[NAME];
	uint8_t *datagrams;       /* MAX_RECEIVED bytes */
};

struct leftover {
	uint8_t *header;     /* BATCH: the header that is authenticated with it */
	uint8_t *data;
	uint32_t length;
	uint32_t size;       /* DATAGRAMS: the length of each but the last */
	int32_t descriptor;  /* the socket that it came from */
	uint8_t name[NAME];  /* and its sender */
};

struct path {
	struct leftover left;  /* this and the next are first, because Python reads them */
	uint64_t active;       /* a bit for each slot with activity */
	int tap, poll, inlet_count;
	uint32_t most, serial, next_small, next_large, small_bytes;
	bool merges;           /* whether the kernel accepts large UDP frames */
	bool is_quiet, sends_first;
	uint32_t sent, received;  /* batches since the last round */
	int streak;               /* rounds in a row that only sent, or as a negative number, only received */
	double turned_at;
	double active_since;
	uint32_t numbers[PEER_SLOTS];
	struct peer_slot slots[PEER_SLOTS];
	struct known_mac macs[MACS];
	uint32_t route_count;
	struct route routes[ROUTES];
	uint8_t *smalls;
	struct large *larges;
	struct inlet inlets[INLETS];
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

static struct activity *note(struct path *path, struct peer_slot *slot, double now)
{
	if (!path->active)
		path->active_since = now;
	path->active |= bit((uint32_t)(slot - path->slots));
	slot->activity.frames_at = now;
	return &slot->activity;
}

static struct known_mac *place_of(struct path *path, const uint8_t *mac)
{
	uint32_t low = (uint32_t)mac[2] << 24 | (uint32_t)mac[3] << 16 | (uint32_t)mac[4] << 8 | mac[5];
	return &path->macs[(low * 2654435761u >> 16) % MACS];
}

static struct peer_slot *slot_to(struct path *path, const uint8_t *mac)
{
	struct known_mac *known = place_of(path, mac);
	struct peer_slot *slot = &path->slots[known->slot];
	return known->serial && known->serial == slot->serial && !memcmp(known->mac, mac, MAC) ? slot : NULL;
}

static struct peer_slot *slot_from(struct path *path, uint32_t number)
{
	for (uint32_t at = 0; at < PEER_SLOTS; at++)
		if (path->numbers[at] == number)
			return number ? &path->slots[at] : NULL;
	return NULL;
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

static bool send_small(struct path *path, struct peer_slot *slot, uint64_t counter, uint32_t length)
{
	struct small *kept = (struct small *)(path->smalls + (size_t)path->next_small * path->small_bytes);
	path->next_small = (path->next_small + 1) % RESEND_SMALL;
	write_header(kept->datagram, 1, 0, slot->remote, counter);
	kept->length = HEADER + length + TAG;
	return seal(path, slot, counter, length, kept->datagram, slot->size) &&
	       sendto(slot->descriptor, kept->datagram, kept->length, MSG_DONTWAIT, (struct sockaddr *)slot->name,
	              slot->name_length) >= 0;
}

/* Send datagrams of `size` bytes, the last of which may be shorter, in as few calls as the kernel allows. */
static bool send_burst(int descriptor, uint8_t *name, socklen_t name_length, uint8_t *datagrams, uint32_t length,
                       uint32_t size)
{
	union { struct cmsghdr head; uint8_t room[CMSG_SPACE(sizeof(uint16_t))]; } segment = { .head = {
		.cmsg_len = CMSG_LEN(sizeof(uint16_t)), .cmsg_level = IPPROTO_UDP, .cmsg_type = UDP_GSO } };
	uint16_t value = (uint16_t)size;
	memcpy(CMSG_DATA(&segment.head), &value, sizeof value);
	uint32_t most = size * (MAX_DATAGRAM / size < MAX_SEGMENTS ? MAX_DATAGRAM / size : MAX_SEGMENTS);
	if (length <= MAX_DATAGRAM && length <= size * MAX_SEGMENTS)
		most = length;
	for (uint32_t at = 0; at < length; at += most) {
		struct iovec part = { datagrams + at, length - at < most ? length - at : most };
		struct msghdr message = { .msg_name = name, .msg_namelen = name_length, .msg_iov = &part,
			.msg_iovlen = 1, .msg_control = part.iov_len > size ? &segment : NULL,
			.msg_controllen = part.iov_len > size ? sizeof segment : 0 };
		if (sendmsg(descriptor, &message, MSG_DONTWAIT) < 0)
			return false;
	}
	return true;
}

static bool send_large(struct path *path, struct peer_slot *slot, uint64_t counter, uint32_t length, uint32_t total)
{
	struct large *kept = &path->larges[path->next_large];
	path->next_large = (path->next_large + 1) % RESEND_RING;
	kept->length = length + TAG + total * HEADER;
	kept->size = slot->size;
	for (uint32_t index = 0; index < total; index++)
		write_header(kept->datagrams + index * kept->size, total, index, slot->remote, counter);
	return seal(path, slot, counter, length, kept->datagrams, kept->size) &&
	       send_burst(slot->descriptor, slot->name, slot->name_length, kept->datagrams, kept->length, kept->size);
}

/* Seal and send the first `length` bytes of `plain`. */
static void send_batch(struct path *path, struct peer_slot *slot, uint32_t length, double now)
{
	uint32_t room = slot->size - HEADER, total = (length + TAG + room - 1) / room;
	uint64_t counter = slot->counters->sent++;
	struct activity *activity = note(path, slot, now);
	activity->sent += length;
	path->sent++;
	if (activity->unanswered_since == 0)
		activity->unanswered_since = now;
	errno = 0;
	if (total == 1 ? send_small(path, slot, counter, length) : send_large(path, slot, counter, length, total))
		return;
	activity->unsent++;
	activity->unsent_error = errno;
}

/* Send the frames that are waiting, up to a burst. A batch contains frames for one peer that were waiting together. */
static enum left send_frames(struct path *path, double now)
{
	uint8_t *plain = path->plain;
	struct peer_slot *target = NULL;
	uint32_t filled = 0, frames = 0, enough = path->is_quiet ? 0 : AGGREGATE;
	enum left left = NOTHING;
	for (int batches = 0; batches < BURST;) {
		ssize_t got = read(path->tap, plain + filled + RECORD, MAX_FRAME);
		if (got < 0) {
			left = errno == EAGAIN || errno == EINTR ? NOTHING : TAP_ERROR;
			break;
		}
		frames++;
		struct peer_slot *slot = got < VIRTIO + MAC ? NULL : slot_to(path, plain + filled + RECORD + VIRTIO);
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
			path->left.data = plain + RECORD;
			path->left.length = (uint32_t)got;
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

/* Where fields are in a record with a UDP frame: record length, virtio header, Ethernet, IPv4 or IPv6, UDP. */
enum { ETHERNET_AT = RECORD + VIRTIO, IP_AT = ETHERNET_AT + 14, UDP_BYTES = 8, UDP = 17 };
enum { NEEDS_CHECKSUM = 1, GSO_UDP = 5, CHECKSUM_AT = 6, MAX_MERGED = 65000 };

static uint32_t read_2(const uint8_t *at)
{
	return (uint32_t)at[0] << 8 | at[1];
}

static void write_2(uint8_t *at, uint32_t value)
{
	at[0] = (uint8_t)(value >> 8);
	at[1] = (uint8_t)value;
}

static uint32_t add_words(uint32_t sum, const uint8_t *data, uint32_t length)
{
	for (uint32_t at = 0; at < length; at += 2)
		sum += read_2(data + at);
	return sum;
}

static uint32_t fold(uint32_t sum)
{
	sum = (sum & 0xFFFF) + (sum >> 16);
	return (sum & 0xFFFF) + (sum >> 16);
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
static uint32_t udp_frame(const uint8_t *record, uint32_t stride)
{
	uint8_t alone[VIRTIO];
	const uint8_t *ip = record + IP_AT;
	for (uint32_t header = 20; header <= 40; header += 20) {
		write_virtio(alone, 0, 0, 0, 14 + header);
		if (stride <= IP_AT + header + UDP_BYTES || memcmp(record + RECORD, alone, VIRTIO))
			continue;
		uint32_t type = read_2(record + IP_AT - 2), length = stride - IP_AT - header;
		if (read_2(ip + header + 4) != length)
			return 0;
		if (header == 40)
			return type == 0x86DD && read_2(ip + 4) == length && ip[6] == UDP ? header : 0;
		return type == 0x0800 && ip[0] == 0x45 && read_2(ip + 2) == length + 20 && !(read_2(ip + 6) & ~0x4000u) &&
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
	write_2(udp + 4, length);
	write_2(udp + 6, fold(add_words(UDP + length, udp - addresses, addresses)));
	if (ip_bytes == 40) {
		write_2(ip + 4, length);
		return;
	}
	write_2(ip + 2, length + 20);
	write_2(ip + 10, 0);
	write_2(ip + 10, ~fold(add_words(0, ip, 20)));
}

/* Write the frame at the start of `record`, and the equal ones after it as one; return the length of all of them. */
static uint32_t write_frames(struct path *path, struct peer_slot *slot, uint8_t *record, uint32_t stride, uint32_t left)
{
	uint32_t ip_bytes = path->merges && stride < left ? udp_frame(record, stride) : 0, count = 1;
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

/* Deliver the frames of a batch that was opened. If a record is incomplete, leave the rest to Python, which counts it. */
static enum left deliver(struct path *path, struct peer_slot *slot, uint32_t length)
{
	for (uint32_t at = 0, record; at < length;) {
		uint32_t left = length - at;
		if (left >= RECORD)
			memcpy(&record, path->opened + at, RECORD);
		if (left < RECORD || le32toh(record) > left - RECORD) {
			path->left = (struct leftover){ .data = path->opened + at, .length = left, .descriptor = slot->descriptor };
			return FRAMES;
		}
		at += write_frames(path, slot, path->opened + at, RECORD + le32toh(record), left);
	}
	return NOTHING;
}

/* -- receiving ------------------------------------------------------------------------------------------------ */

/* Expect full datagrams of this size. */
static void expect(struct inlet *inlet, uint32_t size)
{
	inlet->size = size;
	inlet->fragments = MAX_SEALED / size + 1 < MAX_FRAGMENTS ? MAX_SEALED / size + 1 : MAX_FRAGMENTS;
}

/* Expect the size of the batch that begins with the last read: each peer has its own. */
static void adapt(const struct path *path, struct inlet *inlet)
{
	const uint8_t *header = inlet->datagrams;
	if (inlet->part == inlet->size || inlet->part < LEAST_SIZE || inlet->part > path->most || header[0] != DATA)
		return;
	if (header[2] + 1 < header[1] || inlet->part > inlet->size)  /* only the last fragment may be shorter */
		expect(inlet, inlet->part);
}

static uint32_t joined_size(struct msghdr *message)
{
	for (struct cmsghdr *head = CMSG_FIRSTHDR(message); head; head = CMSG_NXTHDR(message, head))
		if (head->cmsg_level == IPPROTO_UDP && head->cmsg_type == UDP_JOINED) {
			int size;
			memcpy(&size, CMSG_DATA(head), sizeof size);
			return size > 0 ? (uint32_t)size : 0;
		}
	return 0;
}

/* Receive a datagram, or several that the kernel coalesced, after the held ones. Return false if none is queued. */
static bool receive_next(struct inlet *inlet)
{
	union { struct cmsghdr head; uint8_t room[64]; } information;
	struct iovec room = { inlet->datagrams + inlet->held * inlet->size, UINT16_MAX };
	struct msghdr message = { .msg_name = inlet->name, .msg_namelen = NAME, .msg_iov = &room, .msg_iovlen = 1,
		.msg_control = &information, .msg_controllen = sizeof information };
	ssize_t got = recvmsg(inlet->descriptor, &message, MSG_DONTWAIT);
	if (got < 0)
		return false;
	inlet->length = (uint32_t)got;
	inlet->part = joined_size(&message);
	if (!inlet->part)
		inlet->part = inlet->length ? inlet->length : 1;
	return true;
}

static enum left leave(struct path *path, const struct inlet *inlet, uint8_t *data, uint32_t length, uint32_t size,
                       enum left what)
{
	path->left = (struct leftover){ .data = data, .length = length, .size = size, .descriptor = inlet->descriptor };
	memcpy(path->left.name, inlet->name, NAME);
	return what;
}

/* Leave the held fragments to Python, which will request the rest, and move what arrived after them to the front. */
static enum left leave_held(struct path *path, struct inlet *inlet)
{
	uint32_t length = inlet->held * inlet->size;
	memcpy(path->copied, inlet->datagrams, length);
	memmove(inlet->datagrams, inlet->datagrams + length, inlet->length);
	inlet->held = 0;
	return leave(path, inlet, path->copied, length, inlet->size, DATAGRAMS);
}

/* Return whether two headers are those of fragments of one batch. */
static bool are_of_one_batch(const uint8_t *one, const uint8_t *other)
{
	return one[0] == DATA && other[0] == DATA && one[1] == other[1] && !memcmp(one + 4, other + 4, HEADER - 4);
}

/* Return whether the last read consists of fragments of one batch with the expected lengths. */
static bool is_fitting(const struct inlet *inlet, uint32_t count)
{
	const uint8_t *first = inlet->datagrams + inlet->held * inlet->size, *last = first + (count - 1) * inlet->size;
	uint32_t rest = inlet->length - (count - 1) * inlet->size;
	return (inlet->part == inlet->size || (count == 1 && inlet->part == inlet->length)) && rest > HEADER &&
	       are_of_one_batch(first, last) && last[1] <= inlet->fragments && last[2] < last[1] &&
	       (last[2] + 1 == last[1] || rest == inlet->size);
}

/* Pass unexpected datagrams to Python. */
static enum left leave_unfitting(struct path *path, struct inlet *inlet)
{
	uint32_t length = inlet->length;
	inlet->length = 0;
	return leave(path, inlet, inlet->datagrams, length, inlet->part, DATAGRAMS);
}

/* Leave a batch to Python, without the headers between its parts. */
static enum left leave_batch(struct path *path, struct inlet *inlet, uint8_t *datagrams, uint32_t length)
{
	uint8_t *out = path->copied;
	for (uint32_t at = 0; at < length; at += inlet->size) {
		uint32_t some = length - at < inlet->size ? length - at : inlet->size;
		memcpy(out, datagrams + at + HEADER, some - HEADER);
		out += some - HEADER;
	}
	leave(path, inlet, path->copied, (uint32_t)(out - path->copied), length, BATCH);
	path->left.header = datagrams;
	return BATCH;
}

/* Open the batch that `count` datagrams contain, if it is the next one of a slot; leave it to Python otherwise. */
static enum left open_batch(struct path *path, struct inlet *inlet, uint8_t *datagrams, uint32_t count, uint32_t length,
                           double now)
{
	uint32_t receiver, sealed = length - count * HEADER;
	uint64_t counter;
	uint8_t nonce[NONCE];
	memcpy(&receiver, datagrams + 4, 4);
	memcpy(&counter, datagrams + 8, 8);
	counter = le64toh(counter);
	write_nonce(nonce, counter);
	struct peer_slot *slot = slot_from(path, le32toh(receiver));
	if (sealed <= TAG || sealed > MAX_BATCH || !slot || slot->is_held || slot->descriptor != inlet->descriptor ||
	    counter != (uint64_t)(slot->counters->highest + 1) || memcmp(slot->name, inlet->name, slot->name_length) ||
	    !aes_gcm_open(slot->opener, nonce, datagrams, inlet->size, sealed - TAG, path->opened))
		return leave_batch(path, inlet, datagrams, length);
	slot->counters->highest++;
	struct activity *activity = note(path, slot, now);
	activity->received += sealed - TAG;
	path->received++;
	activity->received_at = now;
	activity->unanswered_since = 0;
	return deliver(path, slot, sealed - TAG);
}

/* Return whether the kernel has coalesced small batches, each in a datagram of its own, such as TCP ACKs. */
static bool has_joined_batches(const struct inlet *inlet)
{
	const uint8_t *header = inlet->datagrams;
	return inlet->opened || (!inlet->held && inlet->part < inlet->length && inlet->part > HEADER &&
	                         inlet->part <= inlet->size && header[0] == DATA && header[1] == 1);
}

/* Decrypt coalesced batches until one needs the slow path. */
static enum left open_joined_batches(struct path *path, struct inlet *inlet, double now)
{
	enum left left = NOTHING;
	while (inlet->length && !left) {
		uint8_t *datagram = inlet->datagrams + inlet->opened;
		uint32_t some = inlet->length < inlet->part ? inlet->length : inlet->part;
		bool is_batch = some > HEADER && datagram[0] == DATA && datagram[1] == 1 && !datagram[2];
		if (!is_batch)
			some = inlet->length;
		inlet->opened += some;
		inlet->length -= some;
		left = is_batch ? open_batch(path, inlet, datagram, 1, some, now)
		               : leave(path, inlet, datagram, some, inlet->part, DATAGRAMS);
	}
	if (!inlet->length)
		inlet->opened = 0;
	return left;
}

/* Return the cached route of the last read; NULL unless all its datagrams are fragments with that route's header. */
static struct route *route_of(struct path *path, const struct inlet *inlet, const uint8_t *datagrams)
{
	if (datagrams[0] == DATA || inlet->length <= RELAY + HEADER || inlet->part <= RELAY + HEADER || inlet->part > path->most)
		return NULL;
	for (struct route *route = path->routes; route < path->routes + path->route_count; route++) {
		if (memcmp(route->header, datagrams, RELAY) || memcmp(route->source, inlet->name, route->source_length))
			continue;
		for (uint32_t at = 0; at < inlet->length; at += inlet->part)
			if (inlet->length - at <= RELAY + HEADER || memcmp(route->header, datagrams + at, RELAY) ||
			    datagrams[at + RELAY] != DATA)
				return NULL;
		return route;
	}
	return NULL;
}

static void write_hops(const struct inlet *inlet, uint8_t *datagrams, int hops)
{
	for (uint32_t at = 0; at < inlet->length; at += inlet->part)
		datagrams[at + HOPS_AT] = (uint8_t)hops;
}

/* Forward the last read on its cached route. Return false, with the datagrams unchanged, if they were not forwarded. */
static bool relay(struct path *path, struct inlet *inlet)
{
	uint8_t *datagrams = inlet->datagrams + inlet->held * inlet->size;
	struct route *route = route_of(path, inlet, datagrams);
	if (!route)
		return false;
	/* Without GRO, Python is faster: it receives a batch's fragments with one call, and sends them with one call. */
	if (inlet->part < inlet->length)
		inlet->uncoalesced = 0;
	else if (datagrams[RELAY + 2] + 1 < datagrams[RELAY + 1] && ++inlet->uncoalesced > UNCOALESCED)
		return false;
	write_hops(inlet, datagrams, route->header[HOPS_AT] - 1);
	if (!send_burst(route->descriptor, route->name, route->name_length, datagrams, inlet->length, inlet->part)) {
		write_hops(inlet, datagrams, route->header[HOPS_AT]);
		return false;
	}
	path->streak = 0;  /* relayed traffic may be request-response traffic, which rest() must not delay */
	return true;
}

/* Receive what is waiting at a socket, up to a burst. */
static enum left receive(struct path *path, struct inlet *inlet, double now)
{
	for (uint32_t datagrams = 0; datagrams < BURST_DATAGRAMS;) {
		if (!inlet->length && !receive_next(inlet))
			return NOTHING;
		if (path->route_count && !inlet->opened && relay(path, inlet)) {
			datagrams += (inlet->length + inlet->part - 1) / inlet->part;
			inlet->length = 0;
			continue;
		}
		if (!inlet->held && !inlet->opened)
			adapt(path, inlet);
		if (has_joined_batches(inlet)) {
			datagrams += inlet->length / inlet->part;
			enum left left = open_joined_batches(path, inlet, now);
			if (left)
				return left;
			continue;
		}
		uint32_t count = (inlet->length + inlet->size - 1) / inlet->size;
		bool fits = count && is_fitting(inlet, count);
		if (inlet->held && (!fits || !are_of_one_batch(inlet->datagrams, inlet->datagrams + inlet->held * inlet->size)))
			return leave_held(path, inlet);
		if (!fits)
			return leave_unfitting(path, inlet);
		uint32_t length = inlet->held * inlet->size + inlet->length;
		inlet->held += count;
		inlet->length = 0;
		datagrams += count;
		const uint8_t *first = inlet->datagrams, *last = first + (inlet->held - 1) * inlet->size;
		if (!first[2] && last[2] + 1 < last[1] && inlet->held < last[1]) {
			inlet->held_until = now + NACK_TAIL_S;
			continue;
		}
		if (!first[2] && inlet->held == last[1]) {
			inlet->held = 0;
			enum left left = open_batch(path, inlet, inlet->datagrams, last[1], length, now);
			if (left)
				return left;
			continue;
		}
		inlet->held = 0;
		return leave(path, inlet, inlet->datagrams, length, inlet->size, DATAGRAMS);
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
	free(path->smalls);
	free(path->larges);
	for (uint32_t at = 0; at < INLETS; at++)
		free(path->inlets[at].datagrams);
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
	path->most = most;
	path->merges = merges;
	path->is_quiet = true;
	path->small_bytes = (uint32_t)(sizeof(struct small) + most + 7) & ~7u;
	path->smalls = calloc(RESEND_SMALL, path->small_bytes);
	path->larges = calloc(RESEND_RING, sizeof *path->larges);
	path->plain = malloc(MAX_BATCH + MAX_FRAME + RECORD);
	path->opened = malloc(MAX_BATCH);
	path->copied = malloc(MAX_RECEIVED);
	bool is_complete = path->smalls && path->larges && path->plain && path->opened && path->copied;
	for (uint32_t at = 0; at < INLETS; at++) {
		path->inlets[at].datagrams = calloc(1, MAX_RECEIVED);
		is_complete = is_complete && path->inlets[at].datagrams;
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
	struct inlet *inlet = &path->inlets[path->inlet_count++];
	inlet->descriptor = descriptor;
	expect(inlet, path->most);
}

/* Set up a slot to a peer; return false if its datagram size or keys are unusable. */
bool open_lane(struct path *path, uint32_t at, struct counters *counters, uint32_t local, uint32_t remote,
               const uint8_t *seals, const uint8_t *opens, int descriptor, const uint8_t *name, uint32_t name_length,
               uint32_t size)
{
	struct peer_slot *slot = &path->slots[at];
	if (size < LEAST_SIZE || size > path->most || !aes_gcm_set_key(slot->sealer, seals, true) ||
	    !aes_gcm_set_key(slot->opener, opens, false))
		return false;
	slot->serial = ++path->serial;
	slot->remote = remote;
	slot->size = size;
	slot->is_held = false;
	slot->descriptor = descriptor;
	slot->name_length = name_length;
	memcpy(slot->name, name, name_length);
	slot->counters = counters;
	memset(&slot->activity, 0, sizeof slot->activity);
	path->numbers[at] = local;
	return true;
}

/* End a slot and wipe its keys. */
void close_lane(struct path *path, uint32_t at)
{
	aes_gcm_wipe(path->slots[at].sealer);
	aes_gcm_wipe(path->slots[at].opener);
	path->slots[at].serial = 0;
	path->numbers[at] = 0;
	path->active &= ~bit(at);
}

/* Pass all batches of the slots in this bit set to Python, which queues them behind a missing batch. */
void hold_lanes(struct path *path, uint64_t set)
{
	for (uint32_t at = 0; at < PEER_SLOTS; at++)
		path->slots[at].is_held = set & bit(at);
}

/* Send frames to this MAC on a slot, for as long as the slot exists. */
void lead_to(struct path *path, const uint8_t *mac, uint32_t at)
{
	struct known_mac *known = place_of(path, mac);
	memcpy(known->mac, mac, MAC);
	known->slot = (uint16_t)at;
	known->serial = path->slots[at].serial;
}

void forget_macs(struct path *path)
{
	memset(path->macs, 0, sizeof path->macs);
}

/* Relay the fragments with this relay header from `source` to `name`; return false if the route cache is full. */
bool add_route(struct path *path, const uint8_t *header, const uint8_t *source, uint32_t source_length, int descriptor,
               const uint8_t *name, uint32_t name_length)
{
	if (path->route_count == ROUTES)
		return false;
	struct route *route = &path->routes[path->route_count++];
	*route = (struct route){ .source_length = source_length, .name_length = name_length, .descriptor = descriptor };
	memcpy(route->header, header, RELAY);
	memcpy(route->source, source, source_length);
	memcpy(route->name, name, name_length);
	return true;
}

void forget_routes(struct path *path)
{
	path->route_count = 0;
}

/* Copy and reset the statistics of a slot. */
void collect(struct path *path, uint32_t at, struct activity *into)
{
	*into = path->slots[at].activity;
	memset(&path->slots[at].activity, 0, sizeof *into);
	path->active &= ~bit(at);
}

/* After BATCH: leave the datagrams that the batch arrived in. */
void split_unit(struct path *path)
{
	for (int at = 0; at < path->inlet_count; at++) {
		struct inlet *inlet = &path->inlets[at];
		if (inlet->descriptor != path->left.descriptor)
			continue;
		leave(path, inlet, path->left.header, path->left.size, inlet->size, DATAGRAMS);
		return;
	}
}

/* Find a sent batch that is still kept. Return its datagrams, and their total and per-datagram length. */
const uint8_t *find_unit(struct path *path, uint32_t receiver, uint64_t counter, uint32_t *length, uint32_t *size)
{
	uint8_t expected[HEADER];
	write_header(expected, 0, 0, receiver, counter);
	for (uint32_t at = 0; at < RESEND_SMALL; at++) {
		const struct small *kept = (struct small *)(path->smalls + (size_t)at * path->small_bytes);
		if (kept->length && !memcmp(kept->datagram + 4, expected + 4, 12)) {
			*length = *size = kept->length;
			return kept->datagram;
		}
	}
	for (uint32_t at = 0; at < RESEND_RING; at++) {
		struct large *kept = &path->larges[at];
		if (kept->length && !memcmp(kept->datagrams + 4, expected + 4, 12)) {
			*length = kept->length;
			*size = kept->size;
			return kept->datagrams;
		}
	}
	return NULL;
}

/* Forward up to one burst in each direction. Stop at the first item that needs the slow path. */
enum left turn(struct path *path, double now)
{
	/* Start with the other direction after each interruption, so that neither starves. */
	enum left left = path->sends_first ? send_frames(path, now) : NOTHING;
	bool sent_first = path->sends_first;
	path->sends_first = false;
	for (int at = 0; at < path->inlet_count && !left; at++) {
		struct inlet *inlet = &path->inlets[at];
		left = receive(path, inlet, now);
		if (!left && inlet->held && inlet->held_until <= now)
			left = leave_held(path, inlet);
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
	for (int at = 0; at < path->inlet_count; at++)
		if (path->inlets[at].descriptor == descriptor)
			return true;
	return descriptor == path->tap;
}

/*
 * While frames arrive fast in one direction only, sleep briefly, so that the next round gets a larger batch, which costs
 * far less. Request-response traffic flows in both directions and is not delayed.
 */
static void rest(struct path *path, double now)
{
	bool is_fast = now - path->turned_at < FAST_S;
	if (path->sent && !path->received && is_fast)
		path->streak = path->streak > 0 ? path->streak + 1 : 1;
	else if (path->received && !path->sent && is_fast)
		path->streak = path->streak < 0 ? path->streak - 1 : -1;
	else
		path->streak = 0;
	path->sent = path->received = 0;
	path->turned_at = now;
	if (abs(path->streak) >= STREAK)
		nanosleep(&(struct timespec){ .tv_nsec = PAUSE_NS }, NULL);
}

/* Forward frames until the slow path is needed, another descriptor is ready (OTHER), or `until` is reached. */
enum left forward(struct path *path, double until)
{
	for (double now = clock_s();;) {
		double deadline = until;
		if (path->active && path->active_since + REPORT_S < deadline)
			deadline = path->active_since + REPORT_S;
		bool is_due = now >= deadline, has_frames = false, has_other = false;
		for (int at = 0; at < path->inlet_count; at++) {
			const struct inlet *inlet = &path->inlets[at];
			has_frames = has_frames || inlet->length;
			if (inlet->held && inlet->held_until < deadline)
				deadline = inlet->held_until;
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
			enum left left = turn(path, now);
			if (left)
				return left;
			rest(path, now);
		}
		if (has_other)
			return OTHER;
		if (is_due || count < 0)
			return NOTHING;
	}
}
