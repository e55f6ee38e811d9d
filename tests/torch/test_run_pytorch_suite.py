"""PyTorch's own tests of torch.distributed give torchrun's results."""

import pytest
from scripted import SCRIPTS

SUITE = SCRIPTS / "pytorch_suite.py"
SERVING = "compress.name=auto", "collectives.lossless=true", "debug.link=100Gbit,1us"
# It expects Gloo's name, and DDP's own size of a bucket; docs/reference/unasked.md has both.
MAY_DIFFER = {"test_ddp_logging_data_cpu"}
# It destroys a group while other ranks may still connect, so with Gloo it sometimes fails.
MAY_DIFFER.add("test_new_subgroups_with_group_param")


@pytest.mark.parametrize("ranks", [3, 4])
def test_pytorchs_tests_give_the_results_of_torchrun(scripts, ranks):
    scripts.torchrun(SUITE, "plain", ranks=ranks)
    expected = scripts.saved("plain", ranks)
    assert list(expected[0].values()).count("passed") > 80
    serving = [f"--set={each}" for each in (*SERVING, f"debug.ranks_per_node={ranks - 2}")]
    launches = {"default": [], "serving": serving, "gloo": [*serving, "--cpu-backend=gloo"]}
    for name, options in launches.items():
        scripts.run(*options, SUITE, name, ranks=ranks)
        for plain, own in zip(expected, scripts.saved(name, ranks)):
            assert own.keys() == plain.keys()
            different = {test: each for test, each in own.items() if each != plain[test]}
            assert different.keys() <= MAY_DIFFER, (name, different)
