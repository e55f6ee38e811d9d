"""`lockstep run` with torchrun's options. tests/launch/one_program.py tests -n itself."""

import json

import pytest
import torch.distributed.run
from conftest import PROGRAM, launch
from scripted import DDP_SCRIPT

REJECTED = {"no_python", "virtual_local_rank"}
NOT_FOR_A_RUN = {"help", "print_completion"}


def test_replacing_the_word_torchrun_is_enough(scripts):
    scripts.write(
        DDP_SCRIPT,
        """
        import json
        names = "RANK", "WORLD_SIZE", "LOCAL_RANK", "LOCAL_WORLD_SIZE"
        seen = [step(), step(), sys.argv[1:], [os.environ[name] for name in names]]
        with open(f"seen.{rank}", "w") as file:
            json.dump(seen, file)
        dist.destroy_process_group()
        """,
    )
    files = [scripts.path / f"seen.{rank}" for rank in range(2)]
    arguments = ["train.py", "-n", "5", "--nnodes=2"]
    scripts.torchrun(*arguments, ranks=2)
    expected = [json.loads(file.read_text()) for file in files]
    for file in files:
        file.unlink()
    scripts.run("--standalone", "--nnodes=1", "--nproc_per_node=2", *arguments)
    assert [json.loads(file.read_text()) for file in files] == expected
    assert not scripts.warnings()


def torchrun_spellings():
    for action in torch.distributed.run.get_args_parser()._actions:
        value = "1" if action.default is None or action.dest == "nnodes" else str(action.default)
        value = "node" if action.dest == "numa_binding" else value
        if action.dest not in NOT_FOR_A_RUN:
            yield from (
                (action.dest, [name] + [value] * (action.nargs != 0))
                for name in action.option_strings
            )


def test_every_option_of_the_installed_torchrun_is_known(tmp_path):
    (tmp_path / "train.py").touch()
    for name, words in torchrun_spellings():
        command = [PROGRAM, "run", "--python", "echo", *words, "train.py"]
        output = launch(command, tmp_path, status=2 if name in REJECTED else 0)
        assert (
            "is not supported" in output if name in REJECTED else output.endswith(" train.py\n")
        ), words
    with pytest.raises(AssertionError, match="did you mean --nproc-per-node"):
        launch([PROGRAM, "run", "--nprocs-per-node=2", "train.py"], tmp_path)
