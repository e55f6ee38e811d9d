#include "trainer/checkpoint/state_file.h"

#include <algorithm>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <span>
#include <vector>

#include "core/error.h"
#include "core/system/input_file.h"
#include "data/hdf5/hdf5_file.h"

namespace lockstep::trainer {

namespace {

void make_groups(data::Hdf5File& file, const std::string& key) {
  for (std::size_t slash = key.find('/'); slash != std::string::npos; slash = key.find('/', slash + 1)) {
    const std::string group = "/" + key.substr(0, slash);
    if (!file.has_group(group)) file.make_group(group);
  }
}

FlatSpan elements(std::vector<std::byte>& bytes, Dtype dtype, const Shape& shape) {
  return {bytes.data(), shape.count(), dtype, Device{}};
}

/// HDF5 does one thing at a time, and who reads training data shall not wait for long.
void write_in_blocks(data::Hdf5Array& array, FlatSpan from, const Shape& shape) {
  constexpr std::int64_t kBlockElements = 1 << 20;
  const std::int64_t rows = shape.rank() == 0 ? 1 : shape[0], row = from.count / rows;
  const std::int64_t most = std::max<std::int64_t>(1, kBlockElements / row);
  for (std::int64_t first = 0; first < rows; first += most) {
    const std::int64_t count = std::min(most, rows - first);
    array.write_rows(first, count, from.part(first * row, count * row));
  }
}

void read_datasets(const data::Hdf5File& file, const std::string& group, const StateFilter& wanted,
                   StateMap& state) {
  for (const std::string& name : file.datasets(group)) {
    const data::Hdf5Array array = file.dataset(group + name);
    const data::Hdf5Storage& storage = array.storage();
    if (!storage.dtype)
      throw Error(Fault::checkpoint, array.where() + " has type " + storage.type + ", which is not numeric",
                  "use a checkpoint that was written by Lockstep");
    if (wanted && !wanted((group + name).substr(1), *storage.dtype)) continue;
    StateEntry entry{*storage.dtype, storage.shape, {}};
    entry.bytes.resize(static_cast<std::size_t>(storage.shape.count()) * size_of(entry.dtype));
    if (!entry.bytes.empty()) array.read(elements(entry.bytes, entry.dtype, entry.shape));
    state.entries[(group + name).substr(1)] = std::move(entry);
  }
}

void read_slices(const data::Hdf5Array& array, const std::vector<StateSlice>& slices) {
  constexpr std::int64_t kBlockElements = 1 << 18;
  const Shape& shape = array.storage().shape;
  const std::int64_t end = slices.back().first + slices.back().into.count;
  if (end > shape.count())
    throw Error(Fault::checkpoint, array.where() + " has too few elements",
                "use a checkpoint that was written by Lockstep");
  const std::int64_t row = shape.rank() == 0 ? 1 : shape.count() / shape[0];
  std::vector<float> block;
  std::int64_t block_first = 0;
  for (const StateSlice& slice : slices) {
    for (std::int64_t done = 0; done < slice.into.count;) {
      const std::int64_t next = slice.first + done;
      if (next >= block_first + std::ssize(block)) {
        block_first = next / row * row;
        const std::int64_t rows = (std::min(kBlockElements, end - block_first) + row - 1) / row;
        block.resize(static_cast<std::size_t>(rows * row));
        array.read_rows(next / row, rows, flat(std::span(block)));
      }
      const FlatSpan into =
          slice.into.part(done, std::min(slice.into.count - done, block_first + std::ssize(block) - next));
      std::memcpy(into.data, block.data() + (next - block_first), into.bytes());
      done += into.count;
    }
  }
}

StoredTensor slot_of(const data::Hdf5Array& array) {
  const data::Hdf5Storage& storage = array.storage();
  if (storage.dtype != Dtype::f32) {
    throw Error(Fault::checkpoint, array.where() + " has type " + storage.type + ", not f32",
                "use a checkpoint that was written by Lockstep");
  }
  return {storage.shape, "F32", [array] {
            return as_checkpoint_fault([&] {
              std::vector<float> values(static_cast<std::size_t>(array.storage().shape.count()));
              array.read(flat(std::span(values)));
              return values;
            });
          }};
}

}  // namespace

void write_state_file(const std::string& path, const StateMap& state) {
  as_checkpoint_fault([&] {
    data::Hdf5File file = data::Hdf5File::create(path);
    for (const auto& [key, entry] : state.entries) {
      make_groups(file, key);
      data::Hdf5Array array = file.make_dataset("/" + key, entry.dtype, entry.shape);
      const std::span<const std::byte> bytes = entry.borrowed.empty() ? entry.bytes : entry.borrowed;
      if (bytes.empty()) continue;
      auto* data = const_cast<std::byte*>(bytes.data());  // read only: FlatSpan has no const form
      write_in_blocks(array, {data, entry.shape.count(), entry.dtype}, entry.shape);
    }
    file.close();
  });
}

StateMap read_state_file(const std::string& path, const StateFilter& wanted) {
  return as_checkpoint_fault([&] {
    StateMap state;
    const data::Hdf5File file = data::Hdf5File::open(path);
    for (const data::Hdf5Group& group : file.walk()) {
      if (group.same_as.empty())
        read_datasets(file, group.depth == 0 ? "/" : group.path + "/", wanted, state);
    }
    return state;
  });
}

void read_state_slices(const std::string& path,
                       const std::map<std::string, std::vector<StateSlice>>& slices) {
  as_checkpoint_fault([&] {
    const auto file = data::Hdf5File::open(path);
    for (const auto& [key, of_entry] : slices)
      if (!of_entry.empty()) read_slices(file.dataset("/" + key), of_entry);
  });
}

std::optional<std::int64_t> read_state_integer(const std::string& path, const std::string& key) {
  return as_checkpoint_fault([&]() -> std::optional<std::int64_t> {
    const auto file = data::Hdf5File::open(path);
    if (!file.has_dataset("/" + key)) return std::nullopt;
    const data::Hdf5Array array = file.dataset("/" + key);
    if (array.storage().shape.count() != 1) return std::nullopt;
    std::int64_t value = 0;
    array.read(flat(std::span(&value, 1)));
    return value;
  });
}

StoredTensors open_model_state(const std::string& path) {
  return as_checkpoint_fault([&] {
    StoredTensors tensors;
    const auto file = data::Hdf5File::open(path);
    // Averaged weights come last, for they take the place of the values. Bit patterns
    // (python/lockstep/_train/state/buffers.py) cannot be averaged.
    for (const std::string group : {"/model/values", "/model/state", "/average"}) {
      if (!file.has_group(group)) continue;
      for (const std::string& name : file.datasets(group))
        if (group != "/average" || !name.ends_with(":bits"))
          tensors[name] = slot_of(file.dataset(group + "/" + name));
    }
    if (!tensors.empty()) return tensors;
    throw Error(Fault::checkpoint, "the checkpoint file '" + path + "' contains no model",
                "use a checkpoint that was written by Lockstep");
  });
}

}  // namespace lockstep::trainer
