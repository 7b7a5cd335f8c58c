// The eBPF programs of the flow cache. After a change, run `make bytecode`.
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
#include "compression.h"
#include "packets.h"
#include "state.h"

#define EPOCH_NS 980000000ULL     // one second, minus two ticks of the coarse clock
#define SETTLE_NS 2000000ULL      // the kernel announces the deletion of a route or FDB entry before it deletes it
#define SAMPLE_RATE 8             // one in so many frames of an unknown flow is traced
#define BUSY_SAMPLES 8            // a flow with so many samples within EPOCH_NS is proposed to the router
#define ACK_SLOT_BITS 14          // the map `acks` has 16 times as many slots as `flows`
#define DECAP_L3_IPV6 (1ULL << 8) // flags of bpf_skb_adjust_room that older headers lack
#define DECAP_L4_UDP (1ULL << 10)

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
