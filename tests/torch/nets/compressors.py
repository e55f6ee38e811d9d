"""Compressor classes as a user would write them."""

import torch


class TopK:
    def compress(self, tensor):
        indices = tensor.flatten().abs().topk(tensor.numel() // 100).indices
        return [tensor.flatten()[indices], indices.int()], tensor.shape

    def decompress(self, payload, shape):
        values, indices = payload
        return values.new_zeros(shape.numel()).index_put_((indices,), values).view(shape)


class Sign:
    @staticmethod
    def compress(tensor):
        return [tensor > 0, tensor.abs().mean()], None

    @staticmethod
    def decompress(payload, _):
        return (2.0 * payload[0] - 1) * payload[1]


class Threshold(TopK):
    """Its payload has another size on each rank. It depends on the scale, and it has a state."""

    def __init__(self):
        self.calls = 0

    def compress(self, tensor):
        self.calls += 1
        indices = (tensor.flatten().abs() > 0.01 / self.calls).nonzero().flatten()
        return [tensor.flatten()[indices], indices], tensor.shape


class Noisy(Threshold):
    def compress(self, tensor):
        return super().compress(tensor * (0.5 + torch.rand_like(tensor)))


class Flat(Sign):
    def decompress(self, payload, _):
        return super().decompress(payload, _).flatten()


class Half(Sign):
    def decompress(self, payload, _):
        return super().decompress(payload, _).half()


class NumberInPayload(Sign):
    def compress(self, tensor):
        return [tensor > 0, tensor.abs().mean().item()], None


class ScaleInContext:
    def compress(self, tensor):
        return tensor.sign(), tensor.abs().mean()

    def decompress(self, payload, scale):
        return payload * scale


class PlacesInContext:
    def compress(self, tensor):
        places = tensor.abs() == tensor.abs().amax(1, keepdim=True)
        return tensor[places], places

    def decompress(self, payload, places):
        return torch.zeros(places.shape).masked_scatter(places, payload)


class SignsInContext:
    def compress(self, tensor):
        return tensor.abs(), tensor.sign()

    def decompress(self, payload, signs):
        return payload * signs


class Frugal:
    """It decodes into one buffer, and its scale is a column of one element."""

    def compress(self, tensor):
        self.buffer = torch.empty_like(tensor)
        return [tensor.sign(), tensor.abs().mean().repeat(1, 2)[:, 0]], None

    def decompress(self, payload, _):
        return torch.mul(*payload, out=self.buffer)


class Raises(Sign):
    def compress(self, tensor):
        return tensor.no_such_method()


class KeepsFunction(Sign):
    def __init__(self):
        self.function = lambda: None
