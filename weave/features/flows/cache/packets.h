// Parse and write the headers of packets. These functions use no map.
#pragma once
#include "state.h"

#define DNS_PORT 53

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
