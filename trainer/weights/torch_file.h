// Reads the weights in files written by torch.save() (.pt, .pth, .ckpt, pytorch_model.bin) without Python and
// without executing anything. Supports the ZIP format of PyTorch 1.6 and later, and the legacy format.
#pragma once

#include <string>

#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {

/// True if the file starts like one of the two formats. False for anything else, including a missing file.
[[nodiscard]] bool looks_like_torch_file(const std::string& path);

/// The tensors of the file, with nested keys joined by dots. Values are read on demand; F16, BF16 and F64 are
/// converted. Throws Fault::checkpoint naming the file if it is damaged or exceeds a limit
/// (docs/reference/limits.md).
[[nodiscard]] WeightFile open_torch_file(const std::string& path);

}  // namespace lockstep::trainer
