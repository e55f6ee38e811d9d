// HDF5 state dicts on the data room's file handles; its faults become faults of a weight file.
#include "trainer/weights/state_dict.h"

#include <spdlog/fmt/fmt.h>

#include <span>

#include "core/device/flat_span.h"
#include "core/error.h"
#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/output_file.h"
#include "data/io/partial_file.h"
#include "trainer/checkpoint/state_file.h"

namespace lockstep::trainer {
namespace {

constexpr const char* kGroup = "/state_dict";

StoredTensor tensor_of(const data::Hdf5Array& array) {
  const data::Hdf5Storage& storage = array.storage();
  StoredTensor tensor{storage.shape, storage.type, nullptr};
  const bool floating =
      storage.dtype == Dtype::f32 || storage.dtype == Dtype::f64 || storage.dtype == Dtype::f16;
  if (floating) {
    tensor.read = [array] {
      return as_checkpoint_fault([&] {
        std::vector<float> values(static_cast<std::size_t>(array.storage().shape.count()));
        array.read(flat(std::span(values)));
        return values;
      });
    };
  }
  return tensor;
}

}  // namespace

StoredTensors open_state_dict(const std::string& path) {
  return as_checkpoint_fault([&] {
    const auto file = data::Hdf5File::open(path);
    const std::string group = file.has_group(kGroup) ? kGroup : "";
    StoredTensors tensors;
    for (const std::string& name : file.datasets(group.empty() ? "/" : group)) {
      tensors[name] = tensor_of(file.dataset(group + "/" + name));
    }
    if (tensors.empty()) {
      throw Error(Fault::checkpoint,
                  fmt::format("'{}' has no HDF5 datasets in 'state_dict' or in its root group", path),
                  "store each tensor as an HDF5 dataset state_dict/<PyTorch name>");
    }
    return tensors;
  });
}

std::map<std::string, std::string> state_dict_facts(const std::string& path) {
  return as_checkpoint_fault([&] {
    const auto file = data::Hdf5File::open(path);
    std::map<std::string, std::string> facts;
    for (const std::string& key : file.attributes())
      if (const auto text = file.attribute("/", key)) facts[key] = *text;
    return facts;
  });
}

void write_state_dict(const std::string& path, const NamedTensors& tensors,
                      const std::map<std::string, std::string>& facts) {
  const data::PartialFile partial(path, Fault::checkpoint);
  data::check_output(path, Fault::checkpoint);
  as_checkpoint_fault([&] {
    auto file = data::Hdf5File::create(partial.temporary_path());
    file.set_attribute("/", "format", "lockstep weights 1");
    for (const auto& [key, text] : facts) file.set_attribute("/", key, text);
    file.make_group(kGroup);
    for (const auto& [name, tensor] : tensors) {
      auto dataset = file.make_dataset(fmt::format("{}/{}", kGroup, name), Dtype::f32, tensor.shape);
      auto& values = const_cast<std::vector<float>&>(tensor.values);  // read only: FlatSpan has no const form
      dataset.write_rows(0, tensor.shape.rank() == 0 ? 1 : tensor.shape[0], flat(std::span(values)));
    }
    file.close();
  });
  partial.finish();
}

}  // namespace lockstep::trainer
