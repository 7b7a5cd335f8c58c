/* Fuzz the verdict for one netlink datagram, in a buffer of exactly its length. A stub replaces the cache. */
#include "../../../weave/dns/queue_cache.c"

#include <stdlib.h>

/* Every query has a reply, whose length its last byte chooses. */
int copy_cached_reply(struct table *table, const uint8_t *query, uint32_t length, uint8_t *reply)
{
	(void)table;
	size_t reply_bytes = length > sizeof(int) ? query[length - sizeof(int) - 1] * EDNS_UDP_BYTES / UINT8_MAX : 0;
	memset(reply, 0, reply_bytes);
	return (int)reply_bytes;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
	struct verdict verdict;
	struct reply reply;
	if (write_verdict(NULL, 0, data, size, &verdict, &reply) && reply.packet_bytes > sizeof reply.packet)
		abort();
	return 0;
}
