/*
 * Fuzz the sleeve's receive path. The input is a sequence of reads from the socket:
 *
 *   u16 datagram size, u16 total length, u8 prefix length, then that many bytes for the start of each datagram
 *
 * The prefix length is also the read's TOS. The rest of each datagram is zero, so small inputs reach the largest
 * sizes. The cipher is replaced by a copy, so the fuzzer also reaches the code that handles authenticated frames.
 */
#define recvmsg fake_recvmsg
#define sendmsg fake_sendmsg
#define writev fake_writev
#include "../../../weave/net/sleeve/io/fast_path.c"
#include "../../../weave/net/sleeve/io/aes_gcm.c"

enum { SOCKET = 3, MOST = 8972, SESSION = 1, RELAYED = 6 };

static const uint8_t *input, *input_end;
static volatile uint8_t sink;

static uint32_t take(int bytes)
{
	uint32_t value = 0;
	while (bytes-- && input < input_end)
		value = value << 8 | *input++;
	return value;
}

/* Read a buffer as the kernel or Python would. AddressSanitizer checks the range of a memcpy. */
static void touch(const void *data, size_t length)
{
	static uint8_t copy[MAX_RECEIVED];
	if (length)
		memcpy(copy, data, length);
	sink = copy[length / 2];
}

ssize_t fake_recvmsg(int descriptor, struct msghdr *message, int flags)
{
	if (input == input_end)
		return -1;
	int size = (int)take(2);
	uint32_t length = take(2), prefix = take(1), step = size ? (uint32_t)size : length;
	uint8_t *out = message->msg_iov->iov_base;
	memset(out, 0, length);
	for (uint32_t start = 0; start < length && input < input_end; start += step)
		for (uint32_t at = 0; at < prefix && at < step && start + at < length; at++)
			out[start + at] = (uint8_t)take(1);
	uint8_t *control = message->msg_control, tos = (uint8_t)prefix;
	uint32_t filled = size ? write_control(control, IPPROTO_UDP, UDP_GRO_OPTION, &size, sizeof size) : 0;
	message->msg_controllen = filled + write_control(control + filled, IPPROTO_IP, IP_TOS, &tos, sizeof tos);
	return length;
}

ssize_t fake_sendmsg(int descriptor, const struct msghdr *message, int flags)
{
	touch(message->msg_iov->iov_base, message->msg_iov->iov_len);
	return message->msg_iov->iov_len % 2 ? -1 : 0;  /* so that the fuzzer reaches both results */
}

ssize_t fake_writev(int descriptor, const struct iovec *parts, int count)
{
	for (int at = 0; at < count; at++)
		touch(parts[at].iov_base, parts[at].iov_len);
	return 0;
}

static int copy_text(void *context, uint8_t *out, int *length, const uint8_t *in, int size)
{
	if (out)
		memcpy(out, in, (size_t)size);
	return 1;
}

static int accept_tag(void *context, uint8_t *out, int *length)
{
	return 1;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
	static struct path *path;
	static struct counters counters;
	static const uint8_t key[KEY], name[NAME], pktinfo[PKTINFO], relay_header[RELAY] = { RELAYED, 1 };
	if (!path) {
		path = create(-1, -1, MOST, true);
		evp.update = copy_text;
		evp.finish = accept_tag;
		add_socket(path, SOCKET);
		if (!open_slot(path, 0, &counters, SESSION, SESSION, key, key, SOCKET, name, NAME, MIN_DATAGRAM, pktinfo, 0) ||
		    !add_route(path, relay_header, name, NAME, SOCKET, name, NAME, pktinfo, PKTINFO))
			abort();
	}
	struct rx_state *rx = &path->rx_states[0];
	*rx = (struct rx_state){ .descriptor = SOCKET, .datagrams = rx->datagrams };
	set_datagram_size(rx, MOST);
	counters.highest_received = -1;
	input = data;
	input_end = data + size;
	while (input < input_end || rx->length) {
		enum slow_path left = receive(path, rx, 0);
		if (left == BATCH) {
			touch(path->deferred.header, HEADER);
			touch(path->deferred.data, path->deferred.length);
			split_batch(path);
		}
		if (left)
			touch(path->deferred.data, path->deferred.length);
	}
	if (rx->held && defer_held(path, rx))
		touch(path->deferred.data, path->deferred.length);
	return 0;
}
