"""The model of bare_system.sh. Run as a script, it trains with DDP."""

import torch


def model(task=None):
    return torch.nn.Linear(5, 3)


def dataset(split):
    inputs = torch.randn(256, 5, generator=torch.Generator().manual_seed(len(split)))
    return torch.utils.data.TensorDataset(inputs, inputs[:, :3].argmax(dim=1))


if __name__ == "__main__":
    torch.distributed.init_process_group("gloo")
    replica = torch.nn.parallel.DistributedDataParallel(model())
    optimizer = torch.optim.SGD(replica.parameters(), lr=0.5)
    inputs, labels = dataset("train")[torch.distributed.get_rank() :: 2]
    for _ in range(20):
        optimizer.zero_grad()
        loss = torch.nn.functional.cross_entropy(replica(inputs), labels)
        loss.backward()
        optimizer.step()
    assert torch.distributed.get_world_size() == 2 and loss < 0.6
    torch.distributed.destroy_process_group()
