// The kernel helpers, structures and maps of the flow cache. `state.py` has the same structures.
#pragma once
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

#define NEXT (-1)                 // TCX_NEXT, TC_ACT_UNSPEC: the frame takes the normal path
#define DROP 2                    // TCX_DROP, TC_ACT_SHOT
#define ACCEPTS_COMPRESSION 0x77  // the last byte of the IPv6 flow label, which the VXLAN device leaves at 0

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
