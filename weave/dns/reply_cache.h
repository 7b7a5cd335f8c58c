/* What queue_cache.c uses of reply_cache.c. */
#ifndef REPLY_CACHE_H
#define REPLY_CACHE_H
#include <stdint.h>

struct table;

/* Write the next stored reply to a query, and return its length; return -1 if there is none. It does not expire. */
int copy_cached_reply(struct table *table, const uint8_t *query, uint32_t length, uint8_t *reply);

#endif
