"""A DDP script that receives SIGTERM in step 5, saves, and resumes when it is started again."""

import os
import signal

import lockstep
import torch
import torch.distributed as dist

dist.init_process_group("gloo")
torch.manual_seed(0)
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(5, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=0.2)
step = 0
if os.path.exists("last.pt"):
    step, weights = torch.load("last.pt")
    model.load_state_dict(weights)
first = step

while step < 40 and not lockstep.should_stop():
    inputs = torch.randn(32, 5, generator=torch.Generator().manual_seed(2 * step + dist.get_rank()))
    loss = torch.nn.functional.mse_loss(model(inputs), inputs[:, :1] - inputs[:, 1:2])
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    step += 1
    if step == 5:
        os.kill(os.getpid(), signal.SIGTERM)

replicas = [torch.empty(1, 5) for _ in range(2)]
dist.all_gather(replicas, model.module.weight.detach())
assert torch.equal(*replicas)
assert step < 40 or loss < 1e-4
if dist.get_rank() == 0:
    torch.save((step, model.state_dict()), "last.pt")
    print(
        f"{os.uname().machine}, PyTorch {torch.__version__}: steps {first} to {step}, loss {loss:.2g}"
    )
dist.destroy_process_group()
