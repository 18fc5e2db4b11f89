"""Two members with a core each train the GPT example over links of 10 Mbit/s: python race.py TOOL TEXT STEPS [H|FLAGS]

TOOL is alone, rumormill or torchft. torchft takes H steps between exchanges. Its lines go before the example's loop.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import hosts

EXAMPLE = Path(__file__).parents[3] / "node/python/examples/gpt.py"
LOOP = "for step in range(args.steps):"
# The outer step is the best one that DiLoCo had with four members.
TORCHFT = """
import torchft, torchft.coordination, torchft.local_sgd
if {member} == 0:
    lighthouse = torchft.coordination.LighthouseServer(bind="10.77.0.10:29510", min_replicas=2)
store = torch.distributed.TCPStore("10.77.0.1{member}", 29500, is_master=True, wait_for_workers=False)
group, address = torchft.ProcessGroupGloo(), "10.77.0.1{member}"
manager = torchft.Manager(
    group, lambda state: None, dict, 2, use_async_quorum=False, rank=0, world_size=1, store_addr=address,
    store_port=29500, lighthouse_addr="http://10.77.0.10:29510", replica_id="{member}", hostname=address,
    init_sync=False,
)
outer = torch.optim.SGD(model.parameters(), 0.8, 0.7, nesterov=True)
torchft.local_sgd.DiLoCo(manager, [model], optimizer, outer, {steps}, pin_memory=False).__enter__()
torch.manual_seed(100 + {member})
"""


def start(member: int, *command: str) -> subprocess.Popen[str]:
    variables = os.environ | {"OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "eth0"}
    return hosts.start(member, "taskset", "-c", str(member), *command, env=variables, stdout=subprocess.PIPE)


tool, text, steps, *every = sys.argv[1:]
script = [sys.executable, str(EXAMPLE), text, f"--steps={steps}"]
with tempfile.TemporaryDirectory() as folder, hosts.hosts(2, 10, 10, 1500) as sent:
    if tool == "alone":
        members = [start(0, *script)]
    elif tool == "rumormill":
        share = ["share", f"--run={folder}/run.toml", f"--max-steps={steps}", "--announce=10.77.0.10:4001", *every]
        members = [start(0, tool, *share, "--listen=10.77.0.10:4001", f"--data-dir={folder}/0", "--", *script)]
        assert members[0].stdout
        members.append(start(1, *members[0].stdout.readline().split(), f"--data-dir={folder}/1", "--", *script))
    else:
        sources = [TORCHFT.format(member=member, steps=every[0]) + LOOP for member in range(2)]
        sources = [EXAMPLE.read_text().replace(LOOP, source) for source in sources]
        members = [start(member, sys.executable, "-c", source, *script[2:]) for member, source in enumerate(sources)]
    outputs = [member.communicate()[0].strip() for member in members]
print(f"{' '.join([tool, steps, *every])}: {outputs[0]}, {sent[0].total() / 1e6:.1f} MB sent")
