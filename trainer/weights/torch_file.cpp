#include "trainer/weights/torch_file.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <bit>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <sstream>
#include <string_view>
#include <utility>

#include "core/dtype.h"
#include "core/excerpt.h"
#include "core/system/input_file.h"
#include "data/io/zip_archive.h"
#include "trainer/weights/torch_tensors.h"
#include "trainer/weights/weight_file.h"

namespace lockstep::trainer {
namespace {

constexpr std::string_view kTorchZipMagic = "PK\3\4";
/// The pickled integer 0x1950a86a20f9469cfc6c.
constexpr std::string_view kTorchLegacyMagic = "\x8a\x0a\x6c\xfc\x9c\x46\xf9\x20\x6a\xa8\x50\x19";
/// Keys under which training scripts store the model, in order of preference.
constexpr const char* kStateDictKeys[] = {"state_dict", "model_state_dict", "model_state", "model", "net",
                                          "module"};

constexpr std::size_t kTorchStartBytes = 32;

/// The storages of an open file.
struct TorchRecords {
  struct Record {
    std::uint64_t bytes = 0;
    std::function<std::vector<std::byte>()> read;
  };
  std::map<std::string, Record> by_key;
  bool big_endian = false;

  /// Valid until the next call. The last storage is cached, because all tensors may be views of one.
  std::span<const std::byte> read(const std::string& key) {
    if (key != cached_key_) {
      cached_ = by_key.at(key).read();
      cached_key_ = key;
    }
    return cached_;
  }

 private:
  std::optional<std::string> cached_key_;
  std::vector<std::byte> cached_;
};

/// Copies a view into row-major order.
template <class Stored>
std::vector<float> read_torch_view(TorchRecords& records, const TorchView& view) {
  const std::span<const std::byte> storage = records.read(view.storage.key);
  const std::vector<std::int64_t>& extents = view.shape.extents();
  std::vector<float> values(static_cast<std::size_t>(view.shape.count()));
  std::vector<std::int64_t> index(extents.size());
  std::int64_t at = view.offset;
  for (float& value : values) {
    std::array<std::byte, sizeof(Stored)> bytes{};
    std::memcpy(bytes.data(), &storage[static_cast<std::size_t>(at) * sizeof(Stored)], sizeof(Stored));
    if (records.big_endian) std::ranges::reverse(bytes);
    value = static_cast<float>(std::bit_cast<Stored>(bytes));
    if (view.negated) value = -value;
    for (std::size_t axis = extents.size(); axis-- > 0;) {
      at += view.strides[axis];
      if (++index[axis] < extents[axis]) break;
      at -= std::exchange(index[axis], 0) * view.strides[axis];
    }
  }
  return values;
}

StoredTensor stored_torch_tensor(const std::shared_ptr<TorchRecords>& records, const TorchView& view) {
  static const std::map<std::string_view, decltype(&read_torch_view<float>)> kReaders{
      {"F32", read_torch_view<float>},
      {"F64", read_torch_view<double>},
      {"F16", read_torch_view<F16>},
      {"BF16", read_torch_view<Bf16>}};
  StoredTensor tensor{view.shape, view.storage.type, nullptr};
  const auto reader = kReaders.find(tensor.type);
  if (reader != kReaders.end() && view.storage.element_bytes > 0)
    tensor.read = [records, view, read = reader->second] { return read(*records, view); };
  return tensor;
}

std::string state_dict_scope(const PickleValue& root, const StoredTensors& tensors) {
  for (const std::string key : kStateDictKeys) {
    const auto first = tensors.lower_bound(key + ".");
    if (root.find(key) != nullptr && first != tensors.end() && first->first.starts_with(key + "."))
      return key + ".";
  }
  return "";
}

WeightFile torch_weights(const std::string& path, const PickleValue& root,
                         const std::shared_ptr<TorchRecords>& records) {
  WeightFile file{path, {}};
  for (const auto& [name, view] : torch_views(root, path)) {
    const StoredTensor& tensor = file.tensors[name] = stored_torch_tensor(records, view);
    const auto record = records->by_key.find(view.storage.key);
    if (tensor.read && (record == records->by_key.end() || record->second.bytes != view.storage.bytes()))
      throw unreadable_pickle(
          path, fmt::format("the data of tensor '{}' is missing or has the wrong size", excerpt(name)));
  }
  if (file.tensors.empty() || file.tensors.contains(""))
    throw unreadable_pickle(path, "it contains no state dict");
  file.scope = state_dict_scope(root, file.tensors);
  return file;
}

std::string zip_member_text(const data::ZipArchive& archive, const data::ZipMember& member,
                            const std::string& path) {
  if (member.size > kMostPickleBytes)
    throw unreadable_pickle(
        path, fmt::format("'{}' exceeds the limit of {} bytes", excerpt(member.name), kMostPickleBytes));
  const std::vector<std::byte> bytes = archive.read(member);
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

/// Members: NAME/data.pkl, NAME/byteorder, and NAME/data/KEY for each storage.
WeightFile open_torch_zip(const std::string& path) {
  constexpr std::uint64_t kMostInflation = 1100;  // deflate reaches 1,032
  const auto archive =
      std::make_shared<data::ZipArchive>(path, Fault::checkpoint, data::ZipChecksums::optional);
  const auto pickled = std::ranges::find_if(
      archive->members(), [](const data::ZipMember& member) { return member.name.ends_with("/data.pkl"); });
  if (pickled == archive->members().end()) reject_unsupported_format(path);
  const std::string folder = pickled->name.substr(0, pickled->name.rfind('/')), storages = folder + "/data/";
  const std::uint64_t file_bytes = std::filesystem::file_size(path);
  const auto records = std::make_shared<TorchRecords>();
  for (const data::ZipMember& member : archive->members()) {
    if (member.size / kMostInflation > file_bytes)
      throw unreadable_pickle(path, fmt::format("'{}' is too large for the archive", excerpt(member.name)));
    if (member.name == folder + "/byteorder")
      records->big_endian = zip_member_text(*archive, member, path) == "big";
    if (member.name.starts_with(storages))
      records->by_key[member.name.substr(storages.size())] = {
          member.size, [archive, member] { return archive->read(member); }};
  }
  std::istringstream input(zip_member_text(*archive, *pickled, path));
  return torch_weights(path, Pickle(input, path).root(), records);
}

/// The storage at the position of `file`: its element count, then its data. Moves past it.
TorchRecords::Record next_legacy_record(const std::shared_ptr<std::ifstream>& file,
                                        const TorchStorage& storage, const std::string& path,
                                        std::uint64_t file_bytes) {
  std::int64_t count = 0;
  file->read(reinterpret_cast<char*>(&count), sizeof count);
  const std::streamoff begin = file->tellg();
  const std::size_t size = storage.bytes();
  if (!*file || count != storage.count || static_cast<std::uint64_t>(begin) + size > file_bytes)
    throw unreadable_pickle(path, "its tensor data is truncated or corrupt");
  file->seekg(static_cast<std::streamoff>(size), std::ios::cur);
  return {size, [file, begin, size, path] {
            std::vector<std::byte> bytes(size);
            if (!file->seekg(begin).read(reinterpret_cast<char*>(bytes.data()), std::ssize(bytes)))
              throw unreadable_pickle(path, "reading its tensor data failed");
            return bytes;
          }};
}

/// Five pickles (magic number, version, system, content, storage keys), then the storages, little-endian.
WeightFile open_torch_legacy(const std::string& path) {
  const auto file = std::make_shared<std::ifstream>(
      open_input(path, {.fault = Fault::checkpoint, .what = "the weight file"}));
  for (int header = 0; header < 3; ++header) static_cast<void>(Pickle(*file, path));
  const Pickle content(*file, path), keys(*file, path);
  std::map<std::string, TorchStorage> storages;
  for (const PickleValue& value : content.values())
    if (const auto storage = torch_storage(value, path)) storages.emplace(storage->key, *storage);
  const std::uint64_t file_bytes = std::filesystem::file_size(path);
  const auto records = std::make_shared<TorchRecords>();
  for (const PickleValue* key : keys.root().items) {
    const auto storage = storages.find(key->text);
    if (storage == storages.end()) throw unreadable_pickle(path, "it lists an unknown storage");
    records->by_key[key->text] = next_legacy_record(file, storage->second, path, file_bytes);
  }
  return torch_weights(path, content.root(), records);
}

}  // namespace

bool looks_like_torch_file(const std::string& path) {
  const std::string start = file_start(path, kTorchStartBytes);
  return start.starts_with(kTorchZipMagic) ||
         (start.starts_with('\x80') && start.find(kTorchLegacyMagic) != std::string::npos);
}

WeightFile open_torch_file(const std::string& path) {
  return file_start(path, kTorchStartBytes).starts_with(kTorchZipMagic) ? open_torch_zip(path)
                                                                        : open_torch_legacy(path);
}

}  // namespace lockstep::trainer
