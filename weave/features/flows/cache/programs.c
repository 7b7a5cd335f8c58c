// The eBPF programs of the flow cache. After a change, run `make bytecode`. `state.py` has the same structures.
//
//   container --> `port_ingress` --> bridge, nftables --> `port_egress` --> container
//                      |                                        `--> VXLAN device, IP stack --> `nic_egress` --> NIC
//                      `--> a cached frame goes directly to the container, the VXLAN device or the NIC
//
//   NIC --> `nic_ingress` --> IP stack, VXLAN device --> `port_ingress` --> bridge, ...
//                 `--> a cached frame goes directly to the container
//
// On an encrypted link, the WireGuard device replaces the NIC, with `wireguard_egress` and `wireguard_ingress`.
//
// The programs contain no policy and drop no valid frame. A frame that takes the normal path leaves a `trace` at
// ingress. If the frame reaches egress unchanged, the trace becomes a `verdict`, valid until the `epoch` ends.
// A frame that is dropped, translated, marked or redirected produces no verdict. A cached frame leaves no trace,
// so it cannot renew a verdict.
//
// On the normal path, a frame waits in two queues: one in the VXLAN device, and one in the container's veth pair. A
// cached frame skips these queues only if it cannot overtake another frame (`is_next_in_order`).
//
// The WireGuard device encrypts a TCP batch (a GSO frame) in one pass, but the kernel would segment a batch in VXLAN
// before the device. So a cached batch crosses WireGuard as plain TCP, with the VXLAN headers in an IPv6 option:
//
//   VXLAN        IPv6 | UDP | VXLAN | Ethernet | IPv4 | TCP
//   compressed   IPv6 | destination options: `compressed_headers` | TCP
//
// The receiver needs no state. It restores the VXLAN packet and passes it to the IP stack, so all its rules apply.
// A host compresses only while the other host's packets show that its programs run (`ACCEPTS_COMPRESSION`).
#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/if_packet.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/netlink.h>
#include <linux/rtnetlink.h>
#include <linux/tcp.h>
#include <linux/udp.h>

#define INLINE static inline __attribute__((always_inline))
#define PROGRAM(name) __attribute__((section(#name), used)) int run_##name(struct __sk_buff *skb)
#define BSWAP16(value) __builtin_bswap16(value)  // the bytecode is little-endian

#define EPOCH_NS 980000000ULL     // one second, minus two ticks of the coarse clock
#define SETTLE_NS 2000000ULL      // the kernel announces the deletion of a route or FDB entry before it deletes it
#define GRANT_NS 50000000ULL      // how long a peer's ACCEPTS_COMPRESSION is valid, and a flow stays compressed
#define SAMPLE_RATE 8             // one in so many frames of an unknown flow is traced
#define BUSY_SAMPLES 8            // a flow with so many samples within EPOCH_NS is proposed to the router
#define NEXT (-1)                 // TCX_NEXT, TC_ACT_UNSPEC: the frame takes the normal path
#define DROP 2                    // TCX_DROP, TC_ACT_SHOT
#define DNS_PORT 53
#define IP_DF 0x4000
#define ACK_SLOT_BITS 14          // the map `acks` has 16 times as many slots as `flows`
#define ACCEPTS_COMPRESSION 0x77  // the last byte of the IPv6 flow label, which the VXLAN device leaves at 0
#define COMPRESSED_OPTION 0x5e    // experimental (RFC 4727); an IP stack discards the packet
#define DECAP_L3_IPV6 (1ULL << 8)  // flags of bpf_skb_adjust_room that older headers lack
#define DECAP_L4_UDP (1ULL << 10)

static void *(*map_lookup)(void *, const void *) = (void *)BPF_FUNC_map_lookup_elem;
static long (*map_update)(void *, const void *, const void *, __u64) = (void *)BPF_FUNC_map_update_elem;
static long (*ring_output)(void *, void *, __u64, __u64) = (void *)BPF_FUNC_ringbuf_output;
static __u64 (*coarse_ns)(void) = (void *)BPF_FUNC_ktime_get_coarse_ns;
static __u64 (*precise_ns)(void) = (void *)BPF_FUNC_ktime_get_ns;
static __u32 (*random_u32)(void) = (void *)BPF_FUNC_get_prandom_u32;
static long (*redirect)(__u32, __u64) = (void *)BPF_FUNC_redirect;
static long (*redirect_peer)(__u32, __u64) = (void *)BPF_FUNC_redirect_peer;
static long (*change_type)(void *, __u32) = (void *)BPF_FUNC_skb_change_type;
static long (*change_proto)(void *, __u16, __u64) = (void *)BPF_FUNC_skb_change_proto;
static long (*change_head)(void *, __u32, __u64) = (void *)BPF_FUNC_skb_change_head;
static long (*pull_data)(void *, __u32) = (void *)BPF_FUNC_skb_pull_data;
static long (*adjust_room)(void *, __s32, __u32, __u64) = (void *)BPF_FUNC_skb_adjust_room;
static long (*load_bytes)(void *, __u32, void *, __u32) = (void *)BPF_FUNC_skb_load_bytes;
static long (*store_bytes)(void *, __u32, const void *, __u32, __u64) = (void *)BPF_FUNC_skb_store_bytes;
static long (*tail_call)(void *, void *, __u32) = (void *)BPF_FUNC_tail_call;
static long (*xfrm_state)(void *, __u32, void *, __u32, __u64) = (void *)BPF_FUNC_skb_get_xfrm_state;

// One direction of a connection, as it enters the bridge.
struct flow_key {
    __u32 port;  // the ifindex of the ingress port
    __u16 macs[6];
    __u32 source[4], destination[4];
    __u16 source_port, destination_port;
    __u8 version, protocol, tos, ttl;
} __attribute__((aligned(8)));

struct parsed_frame {
    struct flow_key flow;
    __u32 size;  // on the wire; for a GSO frame, the size of one segment
    __u16 is_gso;
    __u16 is_control;  // TCP with SYN, FIN or RST
    __u32 seq, end_seq, ack;  // of TCP, in host byte order
};

// The headers in front of a frame in VXLAN, and the device that carries the packet.
struct outer_headers {
    __u32 nic_ifindex;
    __u32 is_wireguard;
    union {
        struct { __u16 padding[3]; struct ethhdr eth; struct iphdr ip; };  // on a NIC
        struct ipv6hdr ip6;                                                // in WireGuard
    };
    struct udphdr udp;
    __u32 vxlan[2];
} __attribute__((aligned(8)));
#define OUTER_BYTES 50
#define WIREGUARD_OUTER_BYTES 56

// The headers that `compress` moves into one IPv6 option. All segments of a batch get a copy, so the lengths are 0.
struct compressed_headers {
    __u8 next_header, length, option_type, option_length;
    __u16 udp_source, padding;
    __u32 vxlan[2];
    __u16 macs[6];
    struct iphdr ip;
};
struct compressed_packet { struct ipv6hdr ip6; struct compressed_headers headers; };
_Static_assert(sizeof(struct compressed_headers) == 48, "a multiple of 8, and no longer than the headers of VXLAN");

// The normal path forwarded a frame in `epoch`. Larger frames are not covered, because they may exceed an MTU.
struct verdict {
    __u64 epoch;
    __u32 size, gso_size;
};

// A flow that the router has admitted. The router writes the first four fields, once.
struct cache_entry {
    __u32 port;  // the ifindex of the egress port
    __u32 is_to_tunnel;
    __u32 vtep[4];  // the other host's IPv4 address, or its address in WireGuard; 0 if the VXLAN device is not skipped
    __u32 qdisc_changes, padding;
    __u64 packets, bytes;
    __u32 is_closed;
    __u32 next_seq;  // the end of the last TCP segment that skipped the queues
    __u64 compressed_until_ns;
    struct verdict bridge_verdict, tunnel_verdict;
    struct outer_headers outer;
};

// A frame on the normal path of this CPU.
enum { BRIDGING, SENDING, RECEIVING };
struct trace {
    struct flow_key flow;
    struct outer_headers outer;
    __u64 epoch;
    __u32 priority;
    __u16 is_active;
    __u16 tag;  // also in the packet's tc_index, where the outer headers do not identify the packet
};

struct flow_samples { __u64 first_sample_ns, samples; };
struct proposal { struct flow_key flow; __u64 port; };
struct change_counters { __u64 invalidations, qdisc_changes, no_traces_until_ns, own_netlink_port; };
struct vxlan_device { __u32 ifindex4, ifindex6; __u16 udp_port, padding; };

_Static_assert(sizeof(struct flow_key) == 56 && sizeof(struct cache_entry) == 160 && sizeof(struct trace) == 136,
               "see state.py");

// The loader replaces these symbols with maps.
extern char flows, candidates, proposals, traces, changes, tunnel, acks, grants, lease;

INLINE void *lookup_index(void *array, __u32 index) { return map_lookup(array, &index); }

// All verdicts and traces expire together, every EPOCH_NS and at each invalidation. If the two directions of a
// connection expired separately, conntrack could pick up a reply as the original direction after a flush, and policy
// would then evaluate the connection in reverse.
INLINE __u64 read_epoch(struct change_counters *counters) {
    return coarse_ns() / EPOCH_NS + *(volatile __u64 *)&counters->invalidations + 1;  // 0 is the epoch of no verdict
}

INLINE void invalidate_verdicts(struct change_counters *counters) {
    *(volatile __u64 *)&counters->no_traces_until_ns = precise_ns() + SETTLE_NS;
    __sync_fetch_and_add(&counters->invalidations, 1);
}

// No trace starts immediately after an invalidation, because the change may be incomplete.
INLINE int may_start_trace(struct change_counters *counters) {
    return precise_ns() >= *(volatile __u64 *)&counters->no_traces_until_ns;
}

INLINE int verdict_covers(struct verdict *verdict, struct parsed_frame *frame, __u64 epoch) {
    return verdict->epoch == epoch && frame->size <= (frame->is_gso ? verdict->gso_size : verdict->size);
}

INLINE void record_verdict(struct verdict *verdict, struct parsed_frame *frame, __u64 epoch) {
    if (verdict->epoch != epoch) {
        verdict->size = verdict->gso_size = 0;
        asm volatile("" ::: "memory");
        verdict->epoch = epoch;
    }
    __u32 *largest = frame->is_gso ? &verdict->gso_size : &verdict->size;
    if (frame->size > *largest) *largest = frame->size;
}

INLINE int are_bytes_equal(const void *left, const void *right, int bytes) {
    __u64 difference = 0;
#pragma unroll
    for (int i = 0; i < bytes / 8; i++) difference |= ((const __u64 *)left)[i] ^ ((const __u64 *)right)[i];
    return !difference;
}

INLINE void copy_halfwords(void *to, const void *from, int bytes) {
#pragma unroll
    for (int i = 0; i < bytes / 2; i++) ((__u16 *)to)[i] = ((const __u16 *)from)[i];
}

// Add halfwords to `sum` in ones' complement.
INLINE __u16 add_halfwords(__u32 sum, const void *data, int bytes) {
#pragma unroll
    for (int i = 0; i < bytes / 2; i++) sum += ((const __u16 *)data)[i];
    sum = (sum & 0xffff) + (sum >> 16);
    return sum + (sum >> 16);
}

// Return 0 for a header with a correct checksum.
INLINE __u16 ipv4_checksum(const struct iphdr *ip) { return ~add_halfwords(0, ip, sizeof *ip); }

INLINE int are_ipv6_equal(const __u32 *left, const __u32 *right) {
    return left[0] == right[0] && left[1] == right[1] && left[2] == right[2] && left[3] == right[3];
}

// Return whether an IPv4 packet of `length` bytes is complete, has no options, and is not a fragment.
INLINE int is_plain_ipv4(const struct iphdr *ip, __u32 length) {
    return *(const __u8 *)ip == 0x45 && !(ip->frag_off & BSWAP16(0x3fff)) && BSWAP16(ip->tot_len) == length
           && !ipv4_checksum(ip);
}

// Read the frame at `offset`. Return whether it is well-formed unicast TCP or UDP without a VLAN tag or a mark.
INLINE int parse_frame(struct __sk_buff *skb, __u32 offset, __u32 port, struct parsed_frame *frame) {
    void *end = (void *)(long)skb->data_end;
    struct ethhdr *eth = (void *)(long)skb->data + offset;
    struct iphdr *ip = (void *)(eth + 1);
    struct ipv6hdr *ip6 = (void *)(eth + 1);
    struct flow_key *flow = &frame->flow;
    __u32 length = skb->len - offset, headers = ETH_HLEN;
    struct udphdr *udp;
    if ((void *)(ip + 1) > end || eth->h_dest[0] & 1 || skb->vlan_present || skb->mark) return 0;
    if (eth->h_proto == BSWAP16(ETH_P_IP) && is_plain_ipv4(ip, length - ETH_HLEN)) {
        flow->source[0] = ip->saddr, flow->destination[0] = ip->daddr;
        flow->version = 4, flow->protocol = ip->protocol, flow->tos = ip->tos, flow->ttl = ip->ttl;
        udp = (void *)(ip + 1), headers += sizeof *ip;
    } else if (eth->h_proto == BSWAP16(ETH_P_IPV6) && (void *)(ip6 + 1) <= end && ip6->version == 6
               && BSWAP16(ip6->payload_len) == length - ETH_HLEN - sizeof *ip6) {
        __builtin_memcpy(flow->source, &ip6->saddr, 16), __builtin_memcpy(flow->destination, &ip6->daddr, 16);
        flow->version = 6, flow->protocol = ip6->nexthdr, flow->ttl = ip6->hop_limit;
        flow->tos = BSWAP16(*(__u16 *)ip6) >> 4;
        udp = (void *)(ip6 + 1), headers += sizeof *ip6;
    } else {
        return 0;
    }
    if ((void *)(udp + 1) > end) return 0;
    flow->port = port, flow->source_port = udp->source, flow->destination_port = udp->dest;
    copy_halfwords(flow->macs, eth, sizeof flow->macs);
    if (flow->protocol == IPPROTO_TCP) {
        struct tcphdr *tcp = (void *)udp;
        if ((void *)(tcp + 1) > end || tcp->doff < 5) return 0;
        frame->is_control = tcp->syn | tcp->fin | tcp->rst;
        if (!frame->is_control && (!tcp->ack || tcp->urg)) return 0;
        headers += tcp->doff * 4;
        frame->seq = __builtin_bswap32(tcp->seq), frame->ack = __builtin_bswap32(tcp->ack_seq);
        frame->end_seq = frame->seq + length - headers;
    } else if (flow->protocol == IPPROTO_UDP && BSWAP16(udp->len) == length - headers) {
        headers += sizeof *udp;
    } else {
        return 0;
    }
    __u32 segment = skb->gso_size;
    frame->is_gso = segment > 0, frame->size = segment ? headers + segment : length;
    // The policy controller reads every DNS reply.
    return headers <= length && udp->source != BSWAP16(DNS_PORT) && udp->dest != BSWAP16(DNS_PORT);
}

// Read the outer headers of a VXLAN packet, without the fields that vary within a flow.
INLINE int parse_outer_headers(struct __sk_buff *skb, struct vxlan_device *vxlan, struct outer_headers *outer) {
    struct ethhdr *eth = (void *)(long)skb->data;
    struct iphdr *ip = (void *)(eth + 1);
    struct udphdr *udp = (void *)(ip + 1);
    if ((void *)eth + OUTER_BYTES > (void *)(long)skb->data_end || udp->dest != vxlan->udp_port || udp->check
        || eth->h_proto != BSWAP16(ETH_P_IP) || ip->protocol != IPPROTO_UDP || !is_plain_ipv4(ip, skb->len - ETH_HLEN)
        || BSWAP16(udp->len) != skb->len - ETH_HLEN - sizeof *ip)
        return 0;
    *outer = (struct outer_headers){.nic_ifindex = skb->ifindex};
    copy_halfwords(&outer->eth, eth, OUTER_BYTES);
    outer->ip.tot_len = outer->ip.id = outer->ip.check = outer->udp.len = 0;
    return 1;
}

// The same on the WireGuard device. WireGuard authenticates each packet, so the UDP checksum is ignored.
INLINE int parse_wireguard_headers(struct __sk_buff *skb, struct vxlan_device *vxlan, struct outer_headers *outer) {
    struct ipv6hdr *ip6 = (void *)(long)skb->data;
    struct udphdr *udp = (void *)(ip6 + 1);
    __u32 length = skb->len - sizeof *ip6;
    if ((void *)ip6 + WIREGUARD_OUTER_BYTES > (void *)(long)skb->data_end || ip6->version != 6
        || ip6->nexthdr != IPPROTO_UDP || udp->dest != vxlan->udp_port || BSWAP16(ip6->payload_len) != length
        || BSWAP16(udp->len) != length)
        return 0;
    outer->nic_ifindex = skb->ifindex, outer->is_wireguard = 1;
    copy_halfwords(&outer->ip6, ip6, WIREGUARD_OUTER_BYTES);
    outer->ip6.payload_len = outer->udp.len = outer->udp.check = outer->ip6.flow_lbl[2] = 0;
    return 1;
}

// Make the headers of a packet readable, because some drivers leave the inner headers in a page.
INLINE void pull_headers(struct __sk_buff *skb, __u32 outer_bytes) {
    __u32 headers = outer_bytes + ETH_HLEN + sizeof(struct ipv6hdr) + sizeof(struct tcphdr);
    if (headers > skb->len) headers = skb->len;
    if (skb->data_end - skb->data < headers) pull_data(skb, headers);
}

INLINE void write_ethernet_header(struct ethhdr *eth, struct flow_key *flow) {
    copy_halfwords(eth, flow->macs, sizeof flow->macs);
    eth->h_proto = flow->version == 4 ? BSWAP16(ETH_P_IP) : BSWAP16(ETH_P_IPV6);
}

// Insert room for VXLAN headers in front of the IP header, and mark a GSO frame as a tunnel packet.
INLINE long add_tunnel_room(struct __sk_buff *skb, __u32 bytes, __u64 flags) {
    return adjust_room(skb, bytes, BPF_ADJ_ROOM_MAC,
                       flags | BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_ENCAP_L4_UDP | BPF_F_ADJ_ROOM_ENCAP_L2_ETH
                           | BPF_F_ADJ_ROOM_ENCAP_L2(ETH_HLEN));
}

// With ESP offload, a packet is in plaintext at the NIC's hooks although it is encrypted on the wire.
INLINE int has_ipsec(struct __sk_buff *skb) {
    struct bpf_xfrm_state state;
    return !xfrm_state(skb, 0, &state, sizeof state, 0);
}

INLINE void count_packet(struct cache_entry *entry, __u32 frame_bytes) {
    __sync_fetch_and_add(&entry->packets, 1);
    __sync_fetch_and_add(&entry->bytes, frame_bytes - ETH_HLEN);
}

// Return the slot with the last acknowledgement number that one TCP endpoint has sent to another.
INLINE __u32 *find_ack_slot(const __u32 *sender, __u16 sender_port, __u16 receiver_port) {
    __u32 hash = (sender[0] ^ sender[3]) * 0x9e3779b1 ^ ((__u32)sender_port << 16 | receiver_port);
    return lookup_index(&acks, hash * 0x9e3779b1 >> (32 - ACK_SLOT_BITS));
}

// Return whether the container has received all earlier data of a TCP flow: either that data skipped the queues too, or
// the container has acknowledged it. UDP offers no such proof. A slot that another connection has overwritten only
// keeps the flow in the queues for longer.
INLINE int is_next_in_order(struct cache_entry *entry, struct parsed_frame *frame) {
    struct flow_key *flow = &frame->flow;
    if (flow->protocol != IPPROTO_TCP) return 0;
    if (frame->seq == entry->next_seq) return 1;
    __u32 *ack = find_ack_slot(flow->destination, flow->destination_port, flow->source_port);
    return ack && *ack == frame->seq;
}

// Return whether a frame may skip the veth pair, which would clear the frame's priority.
INLINE int can_skip_queues(struct __sk_buff *skb, struct cache_entry *entry, struct parsed_frame *frame) {
    return !skb->priority && is_next_in_order(entry, frame);
}

INLINE int deliver_to_container(struct cache_entry *entry, struct parsed_frame *frame) {
    entry->next_seq = frame->end_seq;
    return redirect_peer(entry->port, 0);
}

// Start a trace that follows one packet through the VXLAN device.
INLINE void tag_packet(struct __sk_buff *skb, struct trace *trace, struct flow_key *flow, __u64 epoch) {
    trace->flow = *flow, trace->epoch = epoch, trace->priority = skb->priority, trace->is_active = 1;
    trace->tag = (trace->tag + 2) | 1;
    skb->tc_index = trace->tag;
}

// End the trace of a tagged packet, and record its outer headers.
INLINE void record_outer_headers(struct trace *trace, struct cache_entry *entry, struct parsed_frame *frame,
                                 struct outer_headers *outer) {
    trace->is_active = 0;
    if (!are_bytes_equal(&entry->outer, outer, sizeof *outer)) {
        entry->tunnel_verdict.epoch = 0;
        asm volatile("" ::: "memory");
        entry->outer = *outer;
    }
    record_verdict(&entry->tunnel_verdict, frame, trace->epoch);
}

INLINE int encapsulate(struct __sk_buff *skb, struct cache_entry *entry, struct flow_key *flow) {
    struct { struct outer_headers outer; struct ethhdr inner; } head = {.outer = entry->outer};
    __u32 length = skb->len + OUTER_BYTES - ETH_HLEN;
    head.outer.ip.tot_len = BSWAP16(length), head.outer.udp.len = BSWAP16(length - sizeof(struct iphdr));
    head.outer.ip.id = random_u32();  // routers may fragment the packet
    head.outer.ip.check = ipv4_checksum(&head.outer.ip);
    write_ethernet_header(&head.inner, flow);
    if (length > 0xffff || add_tunnel_room(skb, OUTER_BYTES, BPF_F_ADJ_ROOM_ENCAP_L3_IPV4))
        return redirect(entry->port, 0);
    if (store_bytes(skb, 0, &head.outer.eth, OUTER_BYTES + ETH_HLEN, 0)) return DROP;  // out of memory
    return redirect(head.outer.nic_ifindex, 0);
}

INLINE int decapsulate(struct __sk_buff *skb, struct cache_entry *entry, struct parsed_frame *frame) {
    __u64 flags = BPF_F_ADJ_ROOM_FIXED_GSO | (frame->flow.version == 6 ? DECAP_L3_IPV6 : 0);
    struct ethhdr inner __attribute__((aligned(2)));
    write_ethernet_header(&inner, &frame->flow);
    // A kernel without DECAP_L4_UDP would leave a GSO frame marked as a tunnel packet, and later segment it wrongly.
    // There, `port_ingress` forwards the GSO frames.
    if (adjust_room(skb, -OUTER_BYTES, BPF_ADJ_ROOM_MAC, flags | DECAP_L4_UDP)
        && (frame->is_gso || adjust_room(skb, -OUTER_BYTES, BPF_ADJ_ROOM_MAC, flags)))
        return NEXT;
    if (store_bytes(skb, 0, &inner, sizeof inner, 0)) return DROP;  // out of memory
    count_packet(entry, skb->len);
    return deliver_to_container(entry, frame);
}

INLINE int encapsulate_for_wireguard(struct __sk_buff *skb, struct cache_entry *entry, struct flow_key *flow) {
    struct { struct outer_headers outer; struct ethhdr inner; } head = {.outer = entry->outer};
    __u32 added = WIREGUARD_OUTER_BYTES + ETH_HLEN, length = skb->len + WIREGUARD_OUTER_BYTES - sizeof(struct ipv6hdr);
    head.outer.ip6.payload_len = head.outer.udp.len = BSWAP16(length);
    head.outer.ip6.flow_lbl[2] = ACCEPTS_COMPRESSION;
    write_ethernet_header(&head.inner, flow);
    if (length > 0xffff || add_tunnel_room(skb, added, BPF_F_ADJ_ROOM_ENCAP_L3_IPV6)) return redirect(entry->port, 0);
    if (store_bytes(skb, ETH_HLEN, &head.outer.ip6, added, 0)) return DROP;  // out of memory
    return redirect(head.outer.nic_ifindex, 0);
}

INLINE int decapsulate_from_wireguard(struct __sk_buff *skb, struct cache_entry *entry, struct parsed_frame *frame) {
    __s32 removed = WIREGUARD_OUTER_BYTES + ETH_HLEN;
    struct ethhdr inner __attribute__((aligned(2)));
    write_ethernet_header(&inner, &frame->flow);
    if (frame->flow.version == 4) {
        if (change_proto(skb, BSWAP16(ETH_P_IP), 0)) return DROP;  // each step fails only without memory
        removed -= sizeof(struct ipv6hdr) - sizeof(struct iphdr);
    }
    if (adjust_room(skb, -removed, BPF_ADJ_ROOM_MAC, BPF_F_ADJ_ROOM_NO_CSUM_RESET) || change_head(skb, ETH_HLEN, 0)
        || store_bytes(skb, 0, &inner, sizeof inner, 0))
        return DROP;
    count_packet(entry, skb->len);
    return deliver_to_container(entry, frame);
}

// Return whether to compress a frame. The small frames between batches are compressed too, because the receiver's GRO
// could reorder the two formats. A segment's IP ID is lost, so the packet must forbid fragmentation.
INLINE int should_compress(struct __sk_buff *skb, struct cache_entry *entry, struct parsed_frame *frame) {
    struct iphdr *ip = (void *)(long)skb->data + ETH_HLEN;
    if (frame->flow.version != 4 || frame->flow.protocol != IPPROTO_TCP
        || (void *)(ip + 1) > (void *)(long)skb->data_end || !(ip->frag_off & BSWAP16(IP_DF))
        || skb->len + sizeof(struct compressed_packet) > 0xffff)
        return 0;
    if (frame->is_gso) {
        __u64 *granted_until_ns = map_lookup(&grants, entry->vtep);
        entry->compressed_until_ns = granted_until_ns ? *granted_until_ns : 0;
    }
    return coarse_ns() < entry->compressed_until_ns;
}

// The TCP header stays as it is, so the checksum of each segment is that of the IPv4 packet.
INLINE int compress(struct __sk_buff *skb, struct cache_entry *entry, struct flow_key *flow) {
    struct compressed_packet head __attribute__((aligned(8))) = {
        .ip6 = entry->outer.ip6,
        .headers = {IPPROTO_TCP, sizeof head.headers / 8 - 1, COMPRESSED_OPTION, sizeof head.headers - 4,
                    entry->outer.udp.source, 0, {entry->outer.vxlan[0], entry->outer.vxlan[1]}},
    };
    __u32 nic_ifindex = entry->outer.nic_ifindex;
    head.ip6.nexthdr = IPPROTO_DSTOPTS, head.ip6.flow_lbl[2] = ACCEPTS_COMPRESSION;
    head.ip6.payload_len = BSWAP16(skb->len - ETH_HLEN - sizeof head.headers.ip + sizeof head.headers);
    copy_halfwords(head.headers.macs, flow->macs, sizeof flow->macs);
    if (load_bytes(skb, ETH_HLEN, &head.headers.ip, sizeof head.headers.ip)
        || change_proto(skb, BSWAP16(ETH_P_IPV6), 0))
        return redirect(entry->port, 0);
    head.headers.ip.tot_len = head.headers.ip.id = head.headers.ip.check = 0;
    if (adjust_room(skb, sizeof head.headers, BPF_ADJ_ROOM_NET, BPF_F_ADJ_ROOM_FIXED_GSO)
        || store_bytes(skb, ETH_HLEN, &head, sizeof head, 0))
        return DROP;  // out of memory
    return redirect(nic_ifindex, 0);
}

// Turn a compressed packet, which GRO may have merged from many segments, into VXLAN.
INLINE int decompress(struct __sk_buff *skb, struct vxlan_device *vxlan) {
    struct compressed_packet head __attribute__((aligned(8)));
    if (load_bytes(skb, 0, &head, sizeof head) || head.headers.next_header != IPPROTO_TCP
        || head.headers.length != sizeof head.headers / 8 - 1 || head.headers.option_type != COMPRESSED_OPTION)
        return NEXT;
    struct iphdr *ip = &head.headers.ip;
    __u32 tcp_bytes = skb->len - sizeof head, added = WIREGUARD_OUTER_BYTES + ETH_HLEN;
    __u32 length = added + sizeof *ip + tcp_bytes - sizeof head.ip6;
    struct { struct outer_headers outer; struct ethhdr inner; } restored = {
        .outer = {.ip6 = head.ip6, .udp = {head.headers.udp_source, vxlan->udp_port, BSWAP16(length)},
                  .vxlan = {head.headers.vxlan[0], head.headers.vxlan[1]}},
        .inner.h_proto = BSWAP16(ETH_P_IP),
    };
    restored.outer.ip6.nexthdr = IPPROTO_UDP, restored.outer.ip6.payload_len = BSWAP16(length);
    copy_halfwords(&restored.inner, head.headers.macs, sizeof head.headers.macs);
    ip->tot_len = BSWAP16(sizeof *ip + tcp_bytes);
    ip->check = ipv4_checksum(ip);
    // GRO has replaced the TCP checksum with the sum of the IPv6 pseudo-header, from which a NIC would continue.
    __u16 pseudo_sum = add_halfwords(BSWAP16(IPPROTO_TCP) + BSWAP16(tcp_bytes), &ip->saddr, 2 * sizeof ip->saddr);
    __u32 check_offset = sizeof head + __builtin_offsetof(struct tcphdr, check);
    if (length > 0xffff || (skb->gso_size && store_bytes(skb, check_offset, &pseudo_sum, 2, 0))
        || change_proto(skb, BSWAP16(ETH_P_IP), 0)
        || adjust_room(skb, -(__s32)sizeof head.headers, BPF_ADJ_ROOM_NET,
                       BPF_F_ADJ_ROOM_FIXED_GSO | BPF_F_ADJ_ROOM_NO_CSUM_RESET)
        || add_tunnel_room(skb, added, BPF_F_ADJ_ROOM_ENCAP_L3_IPV6 | BPF_F_ADJ_ROOM_NO_CSUM_RESET)
        || store_bytes(skb, 0, &restored.outer.ip6, added, 0) || store_bytes(skb, added, ip, sizeof *ip, 0))
        return DROP;
    return NEXT;
}

// Record that a peer accepts compressed packets. WireGuard has verified the peer's address.
INLINE void record_grant(struct in6_addr peer) {
    __u64 until_ns = coarse_ns() + GRANT_NS, *recorded = map_lookup(&grants, &peer);
    if (!recorded) map_update(&grants, &peer, &until_ns, BPF_ANY);
    else if (*recorded != until_ns) *recorded = until_ns;
}

// Count a sample of a flow without an entry. A busy flow is proposed at most once per EPOCH_NS.
INLINE void sample_flow(struct flow_key *flow, __u32 port) {
    struct flow_samples first = {coarse_ns(), 1}, *counted = map_lookup(&candidates, flow);
    if (!counted) {
        map_update(&candidates, flow, &first, BPF_NOEXIST);
    } else if (first.first_sample_ns - counted->first_sample_ns >= EPOCH_NS) {
        *counted = first;
    } else if (++counted->samples == BUSY_SAMPLES) {
        struct proposal proposal = {*flow, port};
        ring_output(&proposals, &proposal, sizeof proposal, 0);
    }
}

PROGRAM(port_ingress) {
    struct trace *trace = lookup_index(&traces, BRIDGING);
    struct change_counters *counters = lookup_index(&changes, 0);
    struct parsed_frame frame = {};
    if (!trace || !counters) return NEXT;
    trace->is_active = 0;
    if (!parse_frame(skb, 0, skb->ifindex, &frame)) return NEXT;
    if (frame.flow.protocol == IPPROTO_TCP) {
        __u32 *ack = find_ack_slot(frame.flow.source, frame.flow.source_port, frame.flow.destination_port);
        if (ack) *ack = frame.ack;
    }
    struct cache_entry *entry = map_lookup(&flows, &frame.flow);
    if (entry && frame.is_control) entry->is_closed = 1;  // the next connection has a new conntrack entry
    if (frame.is_control || (entry ? entry->is_closed : random_u32() % SAMPLE_RATE)) return NEXT;
    __u64 epoch = read_epoch(counters);
    if (entry && skb->tc_index) {
        struct trace *received = lookup_index(&traces, RECEIVING);
        if (received && received->is_active && received->tag == skb->tc_index
            && are_bytes_equal(&received->flow, &frame.flow, sizeof frame.flow))
            record_outer_headers(received, entry, &frame, &received->outer);
    }
    if (!entry || !verdict_covers(&entry->bridge_verdict, &frame, epoch)) {
        trace->flow = frame.flow, trace->epoch = epoch, trace->priority = skb->priority;
        trace->is_active = may_start_trace(counters);
        return NEXT;
    }
    count_packet(entry, skb->len);
    if (entry->is_to_tunnel && verdict_covers(&entry->tunnel_verdict, &frame, epoch)) {
        if (!entry->outer.is_wireguard) return encapsulate(skb, entry, &frame.flow);
        if (should_compress(skb, entry, &frame)) return compress(skb, entry, &frame.flow);
        return encapsulate_for_wireguard(skb, entry, &frame.flow);
    }
    if (entry->is_to_tunnel || !can_skip_queues(skb, entry, &frame)) return redirect(entry->port, 0);
    change_type(skb, PACKET_HOST);
    return deliver_to_container(entry, &frame);
}

PROGRAM(port_egress) {
    struct trace *trace = lookup_index(&traces, BRIDGING);
    if (!trace || !trace->is_active) return NEXT;
    struct parsed_frame frame = {};
    if (!parse_frame(skb, 0, skb->ingress_ifindex, &frame) || frame.is_control || skb->priority != trace->priority
        || !are_bytes_equal(&trace->flow, &frame.flow, sizeof frame.flow))
        return NEXT;
    trace->is_active = 0;
    struct cache_entry *entry = map_lookup(&flows, &frame.flow);
    if (!entry) {
        sample_flow(&frame.flow, skb->ifindex);
        return NEXT;
    }
    struct change_counters *counters = lookup_index(&changes, 0);
    struct trace *sent = lookup_index(&traces, SENDING);
    if (!counters || !sent || entry->port != skb->ifindex || entry->qdisc_changes != (__u32)counters->qdisc_changes)
        return NEXT;
    record_verdict(&entry->bridge_verdict, &frame, trace->epoch);
    if (entry->is_to_tunnel && entry->vtep[0]) tag_packet(skb, sent, &frame.flow, trace->epoch);
    return NEXT;
}

// Record the outer headers of a packet that `port_egress` has tagged.
INLINE int end_sending_trace(struct __sk_buff *skb, int is_wireguard) {
    if (!skb->tc_index || skb->ingress_ifindex) return NEXT;
    struct trace *sent = lookup_index(&traces, SENDING);
    struct vxlan_device *vxlan = lookup_index(&tunnel, 0);
    struct outer_headers outer;
    struct parsed_frame frame = {};
    if (!sent || !vxlan || !sent->is_active || sent->tag != skb->tc_index) return NEXT;
    // The priority selects the traffic class. If the host's firewall sets it, the flow must pass the IP stack.
    if (skb->priority != sent->priority
        || !(is_wireguard ? parse_wireguard_headers(skb, vxlan, &outer) : parse_outer_headers(skb, vxlan, &outer))
        || !parse_frame(skb, is_wireguard ? WIREGUARD_OUTER_BYTES : OUTER_BYTES, sent->flow.port, &frame)
        || !are_bytes_equal(&sent->flow, &frame.flow, sizeof frame.flow))
        return NEXT;
    struct cache_entry *entry = map_lookup(&flows, &frame.flow);
    if (!entry || has_ipsec(skb)) return NEXT;
    if (is_wireguard ? are_ipv6_equal(entry->vtep, outer.ip6.daddr.in6_u.u6_addr32) : entry->vtep[0] == outer.ip.daddr)
        record_outer_headers(sent, entry, &frame, &outer);
    return NEXT;
}

// Return whether a received frame may go directly to the container. If its outer headers lack a verdict, start a trace.
INLINE int may_decapsulate(struct __sk_buff *skb, struct cache_entry *entry, struct parsed_frame *frame,
                           struct outer_headers *outer) {
    struct change_counters *counters = lookup_index(&changes, 0);
    if (!counters || entry->is_closed || has_ipsec(skb)) return 0;
    __u64 epoch = read_epoch(counters);
    if (verdict_covers(&entry->tunnel_verdict, frame, epoch) && are_bytes_equal(&entry->outer, outer, sizeof *outer))
        return verdict_covers(&entry->bridge_verdict, frame, epoch) && can_skip_queues(skb, entry, frame);
    struct trace *received = lookup_index(&traces, RECEIVING);
    if (received && may_start_trace(counters)) {
        received->outer = *outer;
        tag_packet(skb, received, &frame->flow, epoch);
    }
    return 0;
}

// Return the entry of a received TCP frame in VXLAN.
INLINE struct cache_entry *find_received_flow(struct __sk_buff *skb, __u32 outer_bytes, __u32 vxlan_ifindex,
                                              struct parsed_frame *frame) {
    pull_headers(skb, outer_bytes);
    if (!parse_frame(skb, outer_bytes, vxlan_ifindex, frame) || frame->is_control) return 0;
    return frame->flow.protocol == IPPROTO_TCP ? map_lookup(&flows, &frame->flow) : 0;
}

PROGRAM(nic_egress) { return end_sending_trace(skb, 0); }

PROGRAM(wireguard_egress) { return end_sending_trace(skb, 1); }

PROGRAM(nic_ingress) {
    struct vxlan_device *vxlan = lookup_index(&tunnel, 0);
    struct outer_headers outer;
    struct parsed_frame frame = {};
    if (!vxlan || skb->pkt_type != PACKET_HOST || !parse_outer_headers(skb, vxlan, &outer)) return NEXT;
    struct cache_entry *entry = find_received_flow(skb, OUTER_BYTES, vxlan->ifindex4, &frame);
    if (!entry || entry->vtep[0] != outer.ip.saddr || !may_decapsulate(skb, entry, &frame, &outer)) return NEXT;
    return decapsulate(skb, entry, &frame);
}

PROGRAM(wireguard_ingress) {
    struct vxlan_device *vxlan = lookup_index(&tunnel, 0);
    struct ipv6hdr *ip6 = (void *)(long)skb->data;
    if (!vxlan || (void *)(ip6 + 1) > (void *)(long)skb->data_end || ip6->version != 6) return NEXT;
    if (ip6->flow_lbl[2] == ACCEPTS_COMPRESSION) record_grant(ip6->saddr);
    if (ip6->nexthdr == IPPROTO_DSTOPTS) return decompress(skb, vxlan);
    struct outer_headers outer;
    struct parsed_frame frame = {};
    // Before Linux 7.3, a GSO frame would stay marked as a tunnel packet. It passes the IP stack only once anyway.
    if (skb->gso_size || !parse_wireguard_headers(skb, vxlan, &outer)) return NEXT;
    struct cache_entry *entry = find_received_flow(skb, WIREGUARD_OUTER_BYTES, vxlan->ifindex6, &frame);
    if (!entry || !are_ipv6_equal(entry->vtep, outer.ip6.saddr.in6_u.u6_addr32)
        || !may_decapsulate(skb, entry, &frame, &outer))
        return NEXT;
    return decapsulate_from_wireguard(skb, entry, &frame);
}

// A clsact filter outlives the router, and with it the invalidation. So the filter is only this program, which calls one
// of the programs above through the program array `lease`. The kernel empties that array when the router's process ends.
PROGRAM(weave_leased) {
    tail_call(skb, &lease, 0);
    return NEXT;
}

// The last two programs are filters of netlink sockets. The kernel runs them for each notification, within the system
// call that made the change. They discard the notification.
PROGRAM(invalidate) {
    struct change_counters *counters = lookup_index(&changes, 0);
    if (counters) invalidate_verdicts(counters);
    return 0;
}

// After a change of qdiscs, no existing entry gets another verdict: the router must admit each flow again. The
// cache's own clsact filters do not count. Nor do filter chains, whose notifications name no sender, and precede or
// follow the notification of a filter.
PROGRAM(qdisc_changed) {
    struct change_counters *counters = lookup_index(&changes, 0);
    struct nlmsghdr header = {};
    load_bytes(skb, 0, &header, sizeof header);
    if (!counters || header.nlmsg_pid == counters->own_netlink_port || header.nlmsg_type == RTM_NEWCHAIN
        || header.nlmsg_type == RTM_DELCHAIN)
        return 0;
    __sync_fetch_and_add(&counters->qdisc_changes, 1);
    invalidate_verdicts(counters);
    return 0;
}
