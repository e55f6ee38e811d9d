"""stopped_trainer.py STYLE [STEPS PLACE RANK]: Trainer with zero2, zero3 or fsdp2 on CPUs.

It resumes from its newest checkpoint. After STEPS steps of this launch, RANK gets SIGTERM at PLACE
in the next step. At the end of the training, each rank saves its weights and counts in result.RANK.
"""

import os
import signal
import sys
import time

import torch
import torch.distributed as dist
import transformers
from accelerate.state import AcceleratorState
from accelerate.utils import DistributedType
from lockstep._base import stop
from torch.optim.optimizer import register_optimizer_step_post_hook
from transformers.trainer_utils import get_last_checkpoint

STEPS = 24
style, *moment = sys.argv[1:]


def deepspeed_options():
    os.environ["DS_ACCELERATOR"] = "cpu"
    import deepspeed

    sys.modules["deepspeed.comm.torch"].build_shm_op = lambda: None  # it would need a compiler
    deepspeed.init_distributed("gloo")
    config = {
        "train_micro_batch_size_per_gpu": "auto",
        "gradient_accumulation_steps": "auto",
        "gradient_clipping": "auto",
        # ZeRO-3 then updates the matrices in several sub-groups.
        "zero_optimization": {"stage": int(style[-1]), "sub_group_size": 2000},
    }
    return {"deepspeed": config}


def fsdp_options():
    """Accelerate ignores FSDP on CPUs, so this selects it as Accelerate does on GPUs."""
    initialise = AcceleratorState.__init__

    def with_fsdp(self, *arguments, fsdp_plugin=None, **keywords):
        initialise(self, *arguments, fsdp_plugin=fsdp_plugin, **keywords)
        if fsdp_plugin is not None:
            self.distributed_type, self.fsdp_plugin = DistributedType.FSDP, fsdp_plugin

    AcceleratorState.__init__ = with_fsdp
    return {"fsdp": True, "fsdp_config": {"version": 2, "state_dict_type": "SHARDED_STATE_DICT"}}


class Interruption(transformers.TrainerCallback):
    """Sends the signal, and waits for its effect, so that the moment does not depend on speed."""

    def __init__(self):
        self.steps = 0

    def reach(self, place):
        if moment[:2] != [str(self.steps), place]:
            return
        if moment.pop() == str(dist.get_rank()):
            os.kill(os.getpid(), signal.SIGTERM)
        moment.clear()
        supervision = stop.supervisor.__self__
        while not supervision.requested:
            time.sleep(0.01)
        # Before the first step, Lockstep calls the handler at once.
        is_at_once = not supervision.has_trained and place in ("begin", "forward")
        while is_at_once and not manager.is_checkpoint_requested:
            time.sleep(0.01)

    def on_step_begin(self, *_, **__):
        self.reach("begin")

    def on_step_end(self, *_, **__):
        self.reach("end")
        self.steps += 1


options = transformers.TrainingArguments(
    "out",
    max_steps=STEPS,
    per_device_train_batch_size=2,
    gradient_accumulation_steps=2,
    learning_rate=1e-2,
    weight_decay=0.1,
    enable_jit_checkpoint=True,
    save_strategy="no",
    use_cpu=True,
    disable_tqdm=True,
    report_to=[],
    **(fsdp_options() if style == "fsdp2" else deepspeed_options()),
)
transformers.set_seed(0)
sizes = dict(hidden_size=16, intermediate_size=32, num_hidden_layers=2, num_attention_heads=2)
config = transformers.LlamaConfig(vocab_size=64, attention_dropout=0.1, **sizes)
model = transformers.LlamaForCausalLM(config)
rows = [{"input_ids": each, "labels": each} for each in torch.randint(64, (24, 8))]  # 3 steps
interruption = Interruption()
trainer = transformers.Trainer(model, options, train_dataset=rows, callbacks=[interruption])
callbacks = trainer.callback_handler.callbacks
(manager,) = (each.jit_manager for each in callbacks if hasattr(each, "jit_manager"))
manager.kill_wait = 0.01
model.register_forward_hook(lambda *_: interruption.reach("forward"))
register_optimizer_step_post_hook(
    lambda optimizer, *_: interruption.reach("update") if is_training(optimizer) else None
)


def is_training(optimizer):
    """Returns False for the step with which PyTorch creates the state that it loads."""
    return any(group["lr"] > 0 for group in optimizer.param_groups)


checkpoint = get_last_checkpoint("out") if os.path.isdir("out") else None
trainer.train(resume_from_checkpoint=checkpoint)
if style == "fsdp2":
    weights = [each.to_local() for each in model.parameters()]
    updates = {int(each["step"]) for each in trainer.optimizer.state.values()}
else:
    weights = [getattr(each, "ds_tensor", each) for each in model.parameters()]
    updates = {trainer.model_wrapped.global_steps}
weights = torch.cat([each.detach().flatten() for each in weights])
result = {"weights": weights, "updates": updates, "steps": trainer.state.global_step}
torch.save(result, f"result.{dist.get_rank()}")
