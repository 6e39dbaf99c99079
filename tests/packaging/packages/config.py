"""Changes the config.json of an unpacked image for runc, as a container engine does for its options.

    config.py BUNDLE --user 1000:1000 [--env NAME=VALUE] [--mount HOST:PLACE] [--tmpfs PLACE] [--beside PID]
              [-- COMMAND...]

With --beside, the container shares the network of the process PID, like the containers of a pod.
"""

import argparse
import json
import pathlib
import sys

# The capabilities of root in CRI-O. Docker and containerd give root more.
ROOT = "CHOWN DAC_OVERRIDE FOWNER FSETID KILL NET_BIND_SERVICE SETGID SETPCAP SETUID"

parser = argparse.ArgumentParser()
parser.add_argument("bundle", type=pathlib.Path)
parser.add_argument("--user", required=True)
parser.add_argument("--env", action="append", default=[])
parser.add_argument("--mount", action="append", default=[])
parser.add_argument("--tmpfs", action="append", default=[])
parser.add_argument("--beside", type=int)
arguments, command = sys.argv[1:], []
if "--" in arguments:
    end = arguments.index("--")
    arguments, command = arguments[:end], arguments[end + 1 :]
asked = parser.parse_args(arguments)

file = asked.bundle / "config.json"
config = json.loads(file.read_text())
process = config["process"]
uid, gid = map(int, asked.user.split(":"))
process["user"] = {"uid": uid, "gid": gid}
process["terminal"] = False
process["noNewPrivileges"] = True
capabilities = [f"CAP_{name}" for name in ROOT.split()] if uid == 0 else []
process["capabilities"] = {kind: capabilities for kind in ("bounding", "effective", "permitted")}
process["env"] += asked.env
if command:
    # The first argument is the entry point of the image, which stays.
    process["args"][1:] = command
config["root"]["readonly"] = True
if asked.beside:
    network = next(space for space in config["linux"]["namespaces"] if space["type"] == "network")
    network["path"] = f"/proc/{asked.beside}/ns/net"
mounts = [
    {"destination": place, "type": "bind", "source": host, "options": ["bind", "rw"]}
    for host, _, place in (mount.partition(":") for mount in asked.mount)
] + [
    {"destination": place, "type": "tmpfs", "source": "tmpfs", "options": ["mode=1777", "size=64m"]}
    for place in asked.tmpfs
]
places = {mount["destination"] for mount in mounts}
config["mounts"] = [mount for mount in config["mounts"] if mount["destination"] not in places] + mounts
file.write_text(json.dumps(config))
