// SPDX-License-Identifier: BSD-3-Clause OR GPL-2.0-only

// Forwards quicpipe datagrams at the network interface (`quicpipe.md` section 7).
//
// The program makes no policy decisions. The node adds a flow entry (`struct way`) after it has forwarded a datagram
// itself. A datagram that matches no entry is passed to the node unchanged. The script `build` compiles this file.

#include <linux/bpf.h>
#include <linux/if_ether.h>
#include <linux/in.h>
#include <linux/ip.h>
#include <linux/ipv6.h>
#include <linux/udp.h>

#include <bpf/bpf_endian.h>
#include <bpf/bpf_helpers.h>

#define ID_LEN 12
// Shortest datagram with a short header that an endpoint reacts to (RFC 9000, section 10.3).
#define SHORT_LEN_MIN 21

#define AF_INET 2
#define AF_INET6 10

// The addresses and ports of a datagram. IPv4 addresses are IPv4-mapped, so that both families are treated alike.
struct ends {
	__be32 source[4], destination[4];
	__be16 source_port, destination_port;
};

// A flow entry. The layout must match `ways.rs`.
struct way {
	struct ends in, out;
	__u64 used_ns;
	// UDP payload that was forwarded, for usage records.
	__u64 bytes;
};

// The device and VLAN id for an interface that a route names. A VLAN is an interface on top of another one.
struct exit {
	__u32 interface;
	__u32 vlan;
};

struct vlan_header {
	__be16 tag, protocol;
};

// The order must match `COUNTS` in `xdp.rs`.
enum { FORWARDED, FORWARDED_BYTES, NEW_WAY, NO_EXIT, COUNTS };

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(map_flags, BPF_F_NO_PREALLOC);
	__uint(max_entries, 1);
	__type(key, __u8[ID_LEN]);
	__type(value, struct way);
} ways SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_HASH);
	__uint(max_entries, 1024);
	__type(key, __u32);
	__type(value, struct exit);
} exits SEC(".maps");

struct {
	__uint(type, BPF_MAP_TYPE_PERCPU_ARRAY);
	__uint(max_entries, COUNTS);
	__type(key, __u32);
	__type(value, __u64);
} counts SEC(".maps");

// The relay's UDP port, set by the loader.
const volatile __be16 relay_port = 0;

static __always_inline void count(__u32 what, __u64 by)
{
	__u64 *counter = bpf_map_lookup_elem(&counts, &what);
	if (counter)
		*counter += by;
}

static __always_inline int is_same(const struct ends *one, const struct ends *other)
{
	const __u32 *a = (const __u32 *)one, *b = (const __u32 *)other;
	__u32 differs = 0;
#pragma unroll
	for (int at = 0; at < sizeof(*one) / sizeof(*a); at++)
		differs |= a[at] ^ b[at];
	return !differs;
}

static __always_inline __u16 fold(__u64 sum)
{
	sum = (sum & 0xffffffff) + (sum >> 32);
	sum = (sum & 0xffff) + (sum >> 16);
	sum = (sum & 0xffff) + (sum >> 16);
	return (sum & 0xffff) + (sum >> 16);
}

// Updates a checksum incrementally (RFC 1624).
static __always_inline __u16 changed(__u16 check, __s64 change)
{
	return ~fold((__u16)~check + (__u64)(__u32)change);
}

// Detects a partial checksum, which a sender on this machine or a virtual neighbour left for offloading.
static __always_inline int is_unfinished(const struct udphdr *udp, struct ends *seen)
{
	__u32 rest = bpf_htons(IPPROTO_UDP) + udp->len;
	return udp->check == fold((__u32)bpf_csum_diff(0, 0, seen->source, 32, rest));
}

SEC("xdp")
int forward(struct xdp_md *ctx)
{
	void *at = (void *)(long)ctx->data, *end = (void *)(long)ctx->data_end;
	struct ethhdr *ethernet = at;
	struct iphdr *ip4 = 0;
	struct ipv6hdr *ip6 = 0;
	struct ends seen = {};
	struct bpf_fib_lookup next = {};
	__u32 vlan = 0, len;

	at = ethernet + 1;
	if (at > end)
		return XDP_PASS;
	__be16 protocol = ethernet->h_proto;
	if (protocol == bpf_htons(ETH_P_8021Q)) {
		struct vlan_header *header = at;
		at = header + 1;
		if (at > end)
			return XDP_PASS;
		vlan = bpf_ntohs(header->tag) & 0xfff;
		protocol = header->protocol;
	}

	// Leave unusual packets to the node: IP options, fragments and an expiring TTL.
	if (protocol == bpf_htons(ETH_P_IP)) {
		ip4 = at;
		at = ip4 + 1;
		if (at > end || ip4->version != 4 || ip4->ihl != 5 || ip4->protocol != IPPROTO_UDP)
			return XDP_PASS;
		if (ip4->frag_off & bpf_htons(0x3fff) || ip4->ttl <= 1)
			return XDP_PASS;
		len = bpf_ntohs(ip4->tot_len) - sizeof(*ip4);
		next.family = AF_INET;
		next.tot_len = bpf_ntohs(ip4->tot_len);
		seen.source[2] = seen.destination[2] = bpf_htonl(0xffff);
		seen.source[3] = ip4->saddr;
		seen.destination[3] = ip4->daddr;
	} else if (protocol == bpf_htons(ETH_P_IPV6)) {
		ip6 = at;
		at = ip6 + 1;
		if (at > end || ip6->version != 6 || ip6->nexthdr != IPPROTO_UDP || ip6->hop_limit <= 1)
			return XDP_PASS;
		len = bpf_ntohs(ip6->payload_len);
		next.family = AF_INET6;
		next.tot_len = len + sizeof(*ip6);
		__builtin_memcpy(seen.source, &ip6->saddr, 16);
		__builtin_memcpy(seen.destination, &ip6->daddr, 16);
	} else {
		return XDP_PASS;
	}

	struct udphdr *udp = at;
	__u8 *quic = (__u8 *)(udp + 1);
	if ((void *)(quic + SHORT_LEN_MIN) > end || udp->dest != relay_port)
		return XDP_PASS;
	if (len < sizeof(*udp) + SHORT_LEN_MIN || bpf_ntohs(udp->len) != len)
		return XDP_PASS;
	// Only short-header packets with a peer's connection id are forwarded.
	if ((quic[0] & 0xc0) != 0x40 || quic[1] & 0x80)
		return XDP_PASS;
	seen.source_port = udp->source;
	seen.destination_port = udp->dest;

	struct way *way = bpf_map_lookup_elem(&ways, quic + 1);
	if (!way || !is_same(&way->in, &seen)) {
		count(NEW_WAY, 1);
		return XDP_PASS;
	}
	// Only IPv4 may omit the UDP checksum.
	if (udp->check ? is_unfinished(udp, &seen) : !ip4)
		return XDP_PASS;

	next.l4_protocol = IPPROTO_UDP;
	next.sport = way->out.source_port;
	next.dport = way->out.destination_port;
	next.ifindex = ctx->ingress_ifindex;
	if (ip4) {
		next.ipv4_src = way->out.source[3];
		next.ipv4_dst = way->out.destination[3];
	} else {
		__builtin_memcpy(next.ipv6_src, way->out.source, 16);
		__builtin_memcpy(next.ipv6_dst, way->out.destination, 16);
	}
	struct exit *exit = 0;
	if (bpf_fib_lookup(ctx, &next, sizeof(next), 0) == BPF_FIB_LKUP_RET_SUCCESS) {
		__u32 interface = next.ifindex;
		exit = bpf_map_lookup_elem(&exits, &interface);
	}
	if (!exit || exit->vlan != vlan) {
		count(NO_EXIT, 1);
		return XDP_PASS;
	}

	if (udp->check) {
		__s64 change = bpf_csum_diff((__be32 *)&way->in, sizeof(way->in), (__be32 *)&way->out, sizeof(way->out), 0);
		__u16 check = changed(udp->check, change);
		// 0 would mean that there is no checksum.
		udp->check = check ? check : 0xffff;
	}
	udp->source = way->out.source_port;
	udp->dest = way->out.destination_port;
	// Keep the ECN bits and clear the DSCP.
	if (ip4) {
		struct iphdr sent = *ip4;
		sent.tos &= 3;
		sent.ttl--;
		sent.saddr = way->out.source[3];
		sent.daddr = way->out.destination[3];
		sent.check = changed(ip4->check, bpf_csum_diff((__be32 *)ip4, sizeof(sent), (__be32 *)&sent, sizeof(sent), 0));
		*ip4 = sent;
	} else if (ip6) {
		*(__be32 *)ip6 &= bpf_htonl(0xf03fffff);
		ip6->hop_limit--;
		__builtin_memcpy(&ip6->saddr, way->out.source, 16);
		__builtin_memcpy(&ip6->daddr, way->out.destination, 16);
	}
	__builtin_memcpy(ethernet->h_dest, next.dmac, ETH_ALEN);
	__builtin_memcpy(ethernet->h_source, next.smac, ETH_ALEN);

	way->used_ns = bpf_ktime_get_ns();
	__sync_fetch_and_add(&way->bytes, len - sizeof(*udp));
	count(FORWARDED, 1);
	count(FORWARDED_BYTES, len - sizeof(*udp));
	return exit->interface == ctx->ingress_ifindex ? XDP_TX : bpf_redirect(exit->interface, 0);
}

// The kernel allows its GPL-only helpers only to programs with a compatible licence.
char _license[] SEC("license") = "Dual BSD/GPL";
