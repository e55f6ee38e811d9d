// Weight files of other programs, known by their first bytes, and what turns them into safetensors.
#include <spdlog/fmt/fmt.h>

#include <filesystem>
#include <iomanip>
#include <optional>
#include <sstream>
#include <string_view>

#include "core/error.h"
#include "core/system/input_file.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {
namespace {

/// Two lines of Python; {0} stands for the file, {1} for the file to make.
struct Foreign {
  std::string_view what, lines;
};

constexpr Foreign kTorch{
    "is in the tar format of PyTorch 0.1",
    "    import torch, safetensors.torch as st; w = torch.load({0}, weights_only=False)  # only if you trust "
    "it\n"
    "    st.save_file({{k: v.contiguous().clone() for k, v in w.items() if torch.is_tensor(v)}}, {1})"};
constexpr Foreign kPlainPickle{
    "is a Python pickle that torch.save did not write",
    "    import pickle, torch, safetensors.torch as st; w = pickle.load(open({0}, \"rb\"))  # only if you "
    "trust it\n"
    "    st.save_file({{k: torch.as_tensor(v).contiguous().clone() for k, v in w.items()}}, {1})"};
constexpr Foreign kNumpy{"is an archive of NumPy arrays",
                         "    import numpy, safetensors.numpy as st\n"
                         "    st.save_file(dict(numpy.load({0})), {1})"};
constexpr Foreign kOnnx{
    "is an ONNX graph",
    "    import safetensors.numpy as st; from onnx import load, numpy_helper as h\n"
    "    st.save_file({{t.name: h.to_array(t).copy() for t in load({0}).graph.initializer}}, {1})"};

/// Of a zip archive: the name of its first member, from the local header.
std::string_view first_member(std::string_view start) {
  constexpr std::size_t kHeader = 30, kNameLength = 26;
  if (start.size() < kHeader) return {};
  return start.substr(kHeader, static_cast<unsigned char>(start[kNameLength]));
}

/// ModelProto: ir_version, then a name, the graph or the operator sets.
bool looks_like_onnx(std::string_view start) {
  return start.size() > 2 && start[0] == 0x08 && start[1] > 0 && start[1] < 32 &&
         std::string_view("\x12\x1a\x3a\x42").find(start[2]) != std::string_view::npos;
}

std::optional<Foreign> recognise(std::string_view start) {
  if (start.starts_with("PK\3\4") && first_member(start).ends_with(".npy")) return kNumpy;
  if (start.find("ustar") == 257 && start.find("sys_info") != std::string_view::npos) return kTorch;
  if (start.size() > 1 && start[0] == '\x80' && start[1] >= 2 && start[1] <= 5) return kPlainPickle;
  if (looks_like_onnx(start)) return kOnnx;
  return std::nullopt;
}

/// As Python writes a text.
std::string python_quoted(const std::string& text) {
  return (std::ostringstream() << std::quoted(text)).str();
}

}  // namespace

void reject_unsupported_format(const std::string& path) {
  const std::string start = file_start(path, 2048);
  if (const auto kind = recognise(start)) {
    const std::string made = std::filesystem::path(path).replace_extension(".safetensors").string();
    throw Error(Fault::checkpoint, fmt::format("'{}' {}, not a safetensors file", path, kind->what),
                "convert it in Python:\n" +
                    fmt::format(fmt::runtime(kind->lines), python_quoted(path), python_quoted(made)));
  }
  throw Error(
      Fault::checkpoint,
      fmt::format("'{}' is neither a checkpoint, a safetensors or PyTorch file nor an HDF5 state dict", path),
      "save the weights with safetensors.torch.save_file(model.state_dict(), ...)");
}

}  // namespace lockstep::trainer
