"""Four nodes train a task of `tasks.py` from forward passes, and one of them flips its signs.

    python four_nodes.py rumormill MODEL TASK [FLAGS OF local]

It prints the run, and then the seconds and the memory of its process.
"""

import resource
import subprocess
import sys
import time

from tasks import CLASSIFIERS, file

program, model, task, *flags = sys.argv[1:]
command = [program, "local", "--method=spsa", "--nodes=4", "--faulty=1:sign-flip", f"--weights={model}"]
command += [f"--data={file(task, 'train')}", f"--test={file(task, 'test')}"]
if task in CLASSIFIERS:
    template, words = CLASSIFIERS[task]
    command += [f"--template={template}", "--labels=" + ",".join(f"{label}:{word}" for label, word in words.items())]
began = time.monotonic()
subprocess.run([*command, *flags], check=True)
megabytes = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024 // 10**6
print(f"{task}: {time.monotonic() - began:.0f} s, {megabytes} MB")
