"""The samples for nftables, applied in network namespaces that are connected only to each other."""

import subprocess
import sys
import unittest
from pathlib import Path

FIREWALL = Path(__file__).resolve().parent.parent / "firewall"
PORTS = [22, 7100, 7101, 7102]
LISTEN = f"""
import socket, sys
listeners = [socket.create_server(("", port)) for port in {PORTS}]
print(flush=True)
sys.stdin.read()
"""
CONNECT = f"""
import socket, sys
for port in {PORTS}:
    with socket.socket() as client:
        client.settimeout(5)
        client.bind((sys.argv[1], 0))
        if client.connect_ex((sys.argv[2], port)) == 0:
            print(port)
"""
HOST = "10.0.0.11"
NODE, BALANCER, WORKER, OPERATOR, STRANGER = OTHERS = ["10.0.0.12", "10.0.0.5", "10.0.1.7", "10.0.9.1", "10.0.2.1"]


class Firewall(unittest.TestCase):
    def setUp(self):
        self.host = self.listen(["unshare", "--user", "--map-root-user", "--net"])
        self.others = self.listen([*self.enter(self.host), "unshare", "--net"])
        self.run_in(self.host, "ip", "link", "add", "wire", "type", "veth", "peer", "wire", "netns", str(self.others))
        for namespace, addresses in [(self.host, [HOST]), (self.others, OTHERS)]:
            self.run_in(namespace, "ip", "link", "set", "wire", "up")
            for address in addresses:
                self.run_in(namespace, "ip", "address", "add", f"{address}/16", "dev", "wire")

    def listen(self, prefix):
        """Listens on all ports in a new namespace, and returns the id of the process."""
        process = subprocess.Popen(
            [*prefix, sys.executable, "-c", LISTEN], stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        self.addCleanup(process.communicate)
        self.assertEqual(process.stdout.readline(), b"\n", "this system does not allow network namespaces")
        return process.pid

    def enter(self, pid):
        return ["nsenter", "--target", str(pid), "--user", "--net", "--preserve-credentials"]

    def run_in(self, pid, *command):
        return subprocess.run([*self.enter(pid), *command], check=True, stdout=subprocess.PIPE, text=True).stdout

    def open_ports(self, namespace, source, target):
        return [int(port) for port in self.run_in(namespace, sys.executable, "-c", CONNECT, source, target).split()]

    def check(self, sample, expected):
        self.assertEqual(self.open_ports(self.others, STRANGER, HOST), PORTS)
        for _ in range(2):
            self.run_in(self.host, "nft", "-f", FIREWALL / sample)
        self.assertEqual({source: self.open_ports(self.others, source, HOST) for source in expected}, expected)
        self.assertEqual(self.open_ports(self.host, HOST, NODE), PORTS, "outgoing connections")

    def test_only_nodes_reach_the_peer_port_and_only_clients_the_api(self):
        self.check("node.nft", {NODE: PORTS, BALANCER: [22, 7100, 7101], WORKER: [22, 7100, 7101], STRANGER: [22]})

    def test_nothing_reaches_a_worker_but_ssh_of_operators(self):
        self.check("worker.nft", {NODE: [], STRANGER: [], OPERATOR: [22]})
