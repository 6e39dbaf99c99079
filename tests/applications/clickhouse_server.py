"""Starts ClickHouse servers of version 18.16 with a replicated table, for clickhouse_kills.py and benches/clickhouse."""

import subprocess
import urllib.request
from pathlib import Path

from servers import Ensemble, Server, free_port, wait

CONFIG = """<yandex>
<logger><level>information</level><log>{dir}/log</log><errorlog>{dir}/errors</errorlog></logger>
<listen_host>127.0.0.1</listen_host><http_port>{http}</http_port><tcp_port>{tcp}</tcp_port>
<interserver_http_host>127.0.0.1</interserver_http_host><interserver_http_port>{between}</interserver_http_port>
<path>{dir}/data/</path><tmp_path>{dir}/tmp/</tmp_path><users_config>{dir}/users.xml</users_config>
<default_profile>default</default_profile><default_database>default</default_database>
<mark_cache_size>5000000</mark_cache_size>
<merge_tree><parts_to_delay_insert>20000</parts_to_delay_insert>
<parts_to_throw_insert>30000</parts_to_throw_insert></merge_tree>
<zookeeper>{nodes}<session_timeout_ms>10000</session_timeout_ms></zookeeper>
<macros><replica>{number}</replica></macros>
</yandex>"""
USERS = """<yandex><profiles><default></default></profiles><quotas><default></default></quotas>
<users><default><password></password><networks><ip>127.0.0.1</ip></networks>
<profile>default</profile><quota>default</quota></default></users></yandex>"""


class Usual(Server):
    """A server of ringkeeper or Apache with the usual ticks."""

    def settings(self, kind: str) -> tuple[list[str], list[str]]:
        return ["tickTime=2000", "initLimit=10", "syncLimit=5"], []


def start_three(root: str, kind: str, ensemble: Ensemble, heap: str | None = None) -> None:
    """Gives the empty ensemble three servers of this kind: `ringkeeper`, 3.8 or 3.9. `heap` is that of Apache's."""
    ensemble.servers = [Usual(root, number) for number in (1, 2, 3)]
    ensemble.lines = [server.line() for server in ensemble.servers]
    for server in ensemble.servers:
        server.heap = heap
        server.start(kind, ensemble.lines)
    ensemble.wait_until_all_serve()


class ClickHouse:
    """A ClickHouse server. `installed` is the directory of tests/harness/install.sh."""

    def __init__(self, installed: Path, root: str, number: int, ensemble: Ensemble) -> None:
        self.program = installed / "clickhouse-server/usr/sbin/clickhouse-server"
        self.dir, self.port = Path(root, f"clickhouse-{number}"), free_port()
        for name in ("data", "tmp"):
            (self.dir / name).mkdir(parents=True)
        nodes = "".join(
            f"<node index='{server.number}'><host>127.0.0.1</host><port>{server.client_port}</port></node>"
            for server in ensemble.servers
        )
        config = CONFIG.format(
            dir=self.dir, http=self.port, tcp=free_port(), between=free_port(), nodes=nodes, number=number
        )
        (self.dir / "users.xml").write_text(USERS)
        (self.dir / "config.xml").write_text(config)
        self.process = self.launch()

    def launch(self) -> subprocess.Popen[bytes]:
        command = [self.program, f"--config-file={self.dir}/config.xml"]
        with open(self.dir / "output", "ab") as output:
            return subprocess.Popen(command, cwd=self.dir, stdout=output, stderr=subprocess.STDOUT)

    def ask(self, statement: str) -> str:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/", statement.encode(), timeout=30) as answer:
            return answer.read().decode()

    def serves(self) -> bool:
        # This release crashes now and then while it opens its first session, with any server.
        if self.process.poll() is not None:
            self.process = self.launch()
        try:
            return self.ask("select 1") == "1\n"
        except OSError:
            return False

    def create_table(self, name: str) -> None:
        """Creates the replica of this server."""
        wait("ClickHouse", self.serves)
        self.ask(f"create table {name} (a UInt64) engine=ReplicatedMergeTree('/{name}', '{{replica}}') order by a")

    def end(self) -> None:
        self.process.kill()
        self.process.wait()
