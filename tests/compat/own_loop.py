"""A training loop that uses the Python API of release 0.3.0, with known results. Run it on two ranks."""

import lockstep
import torch

lockstep.init()
rank = lockstep.rank()
assert lockstep.is_initialized() and lockstep.size() == lockstep.local_size() == 2
assert lockstep.allgather_object(lockstep.local_rank()) == [0, 1]
assert lockstep.broadcast_object(rank, root_rank=1) == 1

own = torch.tensor([rank + 1.0])
assert lockstep.allreduce(own, op=lockstep.Sum).item() == 3
assert lockstep.allreduce_(own.clone(), op=lockstep.Average).item() == 1.5
assert lockstep.broadcast(own, root_rank=1).item() == lockstep.broadcast_(own.clone(), root_rank=1).item() == 2
assert lockstep.allgather(own.repeat(rank + 1)).tolist() == [1, 2, 2]

# Half of the gradient is zero, so top-k with a density of one half is exact.
pattern = torch.tensor([1.0, 0.0]).repeat(32)
for compression in lockstep.Compression.none, "topk:density=0.5":
    model = torch.nn.Linear(64, 1, bias=False)
    torch.nn.init.constant_(model.weight, rank)
    lockstep.broadcast_parameters(model.state_dict(), root_rank=0)
    optimizer = lockstep.DistributedOptimizer(
        torch.optim.SGD(model.parameters(), lr=0.5),
        named_parameters=model.named_parameters(),
        compression=compression,
        algorithm="ring",
        settings={"compress.min_elements": 16},
    )
    lockstep.broadcast_optimizer_state(optimizer, root_rank=0)
    for _ in range(4):
        optimizer.zero_grad()
        model(own * pattern).backward()
        optimizer.synchronize()
        optimizer.step()
    assert torch.equal(model.weight[0], -4 * 0.5 * 1.5 * pattern), model.weight
    assert optimizer.bytes_sent > 0
assert optimizer.compression_state_dict()

lockstep.barrier()
lockstep.shutdown()
print(f"rank {rank} passed")
