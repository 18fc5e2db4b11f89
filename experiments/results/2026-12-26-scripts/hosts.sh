#!/usr/bin/env bash
# hosts.sh COUNT RATE makes the network namespaces rm0, rm1, … with the addresses 10.77.0.10, .11, …, each of which sends at most
# RATE, such as 10mbit. They reach only each other. Without arguments, it removes them. It needs root.
set -eu
for name in $(ip netns list | grep -oE '^rm(switch|[0-9]+)\b'); do ip netns delete "$name"; done
[ $# = 0 ] && exit
ip netns add rmswitch
ip -n rmswitch link add switch up type bridge
for host in $(seq 0 $(($1 - 1))); do
    ip netns add "rm$host"
    ip -n rmswitch link add "port$host" up master switch type veth peer name eth0 netns "rm$host"
    ip -n "rm$host" address add "10.77.0.1$host/24" dev eth0
    ip -n "rm$host" link set eth0 up
    ip -n "rm$host" link set lo up
    tc -n "rm$host" qdisc add dev eth0 root tbf rate "$2" burst 32k latency 100ms
done
