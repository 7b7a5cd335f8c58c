// Compress the VXLAN headers of TCP batches that cross WireGuard.
//
// The WireGuard device encrypts a TCP batch (a GSO frame) in one pass, but the kernel would segment a batch in VXLAN
// before the device. So a cached batch crosses WireGuard as plain TCP, with the VXLAN headers in an IPv6 option:
//
//   VXLAN        IPv6 | UDP | VXLAN | Ethernet | IPv4 | TCP
//   compressed   IPv6 | destination options: `compressed_headers` | TCP
//
// The receiver needs no state. It restores the VXLAN packet and passes it to the IP stack, so all its rules apply.
// A host compresses only while the other host's packets show that its programs run (`ACCEPTS_COMPRESSION`).
#pragma once
#include "packets.h"
#include "state.h"

#define GRANT_NS 50000000ULL      // how long a peer's ACCEPTS_COMPRESSION is valid, and a flow stays compressed
#define COMPRESSED_OPTION 0x5e    // experimental (RFC 4727); an IP stack discards the packet
#define IP_DF 0x4000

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
