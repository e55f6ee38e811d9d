"""The report of a script that was launched several times."""

import re

from conftest import PROGRAM, launch
from scripted import DDP_SCRIPT

SAVES = """
for _ in range(int(sys.argv[1])): step()
if rank == 0: torch.save(net.state_dict(), "last.pt")
"""


def test_report_has_the_levels_and_the_last_save_of_all_launches(scripts):
    def fields():
        said = launch([PROGRAM, "report", "run"], scripts.path)
        names = "compress.name=auto", "last checkpoint, step"
        return [re.search(f"{name} +(.*)", said)[1] for name in names]

    scripts.write(DDP_SCRIPT, "import sys", SAVES)
    auto = "--set=compress.name=auto"
    scripts.run(auto, "--set=debug.link=1Mbit,50us", "train.py", 12, ranks=2)
    levels, saved = fields()
    assert "int" in levels and saved == "12"
    scripts.run(auto, "train.py", 2, ranks=2)
    assert fields() == [levels + ", none from step 13", "14"]
