"""Servers with more addresses than their certificates list."""

import os
import re

from stage import Stage


class Addresses(Stage):
    def populate(self) -> None:
        self.write("log", "")

    def check(self, prefix: str, length: str) -> None:
        """The kernel prefers the addresses that end in 11 and 12: the first for IPv4, and the last for IPv6."""
        other = self.start("unshare --net sleep infinity")
        self.until(lambda: os.readlink(f"/proc/{other.pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        enter = {1: "", 2: f"nsenter --target {other.pid} --net"}
        self.sh(f"ip link add eth1 type veth peer name eth2 netns {other.pid}")
        self.addCleanup(self.sh, "ip link delete eth1")
        for number, there in enter.items():
            for host in (10 + number, number)[:: -1 if ":" in prefix else 1]:
                self.sh(f"{there} ip address add {prefix}{host}/{length} dev eth{number}")
            self.sh(f"{there} ip link set eth{number} up && {there} ip link set lo up")
        self.assertIn(f"src {prefix}11 ", self.sh(f"ip route get {prefix}2"))
        self.addCleanup(self.sh, "kill -KILL $(cat n?/run/holdfast/*.pid)")
        init = self.start(f"dagctl init example.org --root n1 --server n1={prefix}1,n2={prefix}2")
        self.until(lambda: "dagctl join " in self.log())
        self.sh(f"{enter[2]} dagctl join --root n2 " + re.search(r"dagctl join (\S+)", self.log())[1])
        self.assertEqual(init.wait(240), 0, self.log())
        self.sh("dagctl status --cluster n1 --wait-healthy --timeout 60")

    def test_a_cluster_forms_on_secondary_addresses(self):
        self.check("192.0.2.", "24")

    def test_a_cluster_forms_beside_floating_ipv6_addresses(self):
        self.check("2001:db8::", "64 nodad")
