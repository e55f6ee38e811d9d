// Reader and writer of safetensors. The reader trusts nothing: lengths, offsets and shapes are checked
// against each other and against the file's size before any byte is interpreted.
#include "trainer/weights/safetensors.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <array>
#include <bit>
#include <cerrno>
#include <cstdint>
#include <cstring>
#include <fstream>
#include <memory>
#include <optional>
#include <type_traits>

#include "core/dtype.h"
#include "core/error.h"
#include "core/json_text.h"
#include "core/system/input_file.h"
#include "data/hdf5/output_file.h"
#include "data/io/partial_file.h"

static_assert(std::endian::native == std::endian::little, "safetensors is little-endian, and so are we");

namespace lockstep::trainer {
namespace {

/// The format's own limit on the header.
constexpr std::uint64_t kMaxHeaderBytes = 100'000'000;
/// The key of the header that is no tensor.
constexpr const char* kMetadata = "__metadata__";

Error damaged(const std::string& path, const std::string& what) {
  return {Fault::checkpoint, fmt::format("'{}' is a corrupt or truncated safetensors file: {}", path, what),
          "copy or export it again"};
}

/// Bytes per element of the types that the format knows, 0 for others.
std::uint64_t element_bytes(const std::string& type) {
  static const std::map<std::string, std::uint64_t, std::less<>> bytes{
      {"F64", 8}, {"F32", 4}, {"F16", 2}, {"BF16", 2}, {"I64", 8},  {"I32", 4},     {"I16", 2},    {"I8", 1},
      {"U64", 8}, {"U32", 4}, {"U16", 2}, {"U8", 1},   {"BOOL", 1}, {"F8_E4M3", 1}, {"F8_E5M2", 1}};
  const auto found = bytes.find(type);
  return found == bytes.end() ? 0 : found->second;
}

/// One entry of the header, checked.
struct Entry {
  std::string name, type;
  Shape shape;
  std::uint64_t begin = 0, end = 0;  ///< within the data
};

/// Numbers that are not negative and small enough to multiply, or nothing.
std::optional<std::vector<std::int64_t>> counts(const nlohmann::json& list) {
  if (!list.is_array()) return std::nullopt;
  std::vector<std::int64_t> numbers;
  for (const nlohmann::json& each : list) {
    if (!each.is_number_integer()) return std::nullopt;
    const auto number = each.get<std::int64_t>();
    if (number < 0 || number > (std::int64_t{1} << 48)) return std::nullopt;
    numbers.push_back(number);
  }
  return numbers;
}

/// Bytes of a tensor, or nothing on overflow.
std::optional<std::uint64_t> bytes_of(const Shape& shape, std::uint64_t element) {
  std::uint64_t bytes = element;
  for (const auto extent : shape.extents()) {
    if (__builtin_mul_overflow(bytes, static_cast<std::uint64_t>(extent), &bytes)) return std::nullopt;
  }
  return bytes;
}

Entry entry_of(const std::string& path, const std::string& name, const nlohmann::json& facts,
               std::uint64_t data_bytes) {
  const auto refuse = [&](const std::string& why) {
    return damaged(path, fmt::format("tensor '{}' {}", name, why));
  };
  const auto has = [&](const char* key) { return facts.is_object() && facts.contains(key); };
  if (!has("dtype") || !has("shape") || !has("data_offsets") || !facts["dtype"].is_string()) {
    throw refuse("lacks dtype, shape or data_offsets");
  }
  Entry entry{.name = name, .type = facts["dtype"].get<std::string>(), .shape = {}};
  const auto shape = counts(facts["shape"]), offsets = counts(facts["data_offsets"]);
  if (!shape || !offsets || offsets->size() != 2) throw refuse("has an invalid shape or invalid offsets");
  entry.shape = Shape(*shape);
  entry.begin = static_cast<std::uint64_t>((*offsets)[0]);
  entry.end = static_cast<std::uint64_t>((*offsets)[1]);
  if (entry.begin > entry.end || entry.end > data_bytes) {
    throw refuse(fmt::format("spans bytes {} to {}, but the file has only {} bytes of data", entry.begin,
                             entry.end, data_bytes));
  }
  const std::uint64_t element = element_bytes(entry.type);
  if (element == 0) throw refuse(fmt::format("has the unknown dtype '{}'", entry.type));
  if (bytes_of(entry.shape, element) != entry.end - entry.begin) {
    throw refuse(fmt::format("of shape {} and dtype {} has {} bytes", entry.shape.text(), entry.type,
                             entry.end - entry.begin));
  }
  return entry;
}

/// The format wants the tensors to cover the data, each byte once.
void check_coverage(const std::string& path, std::vector<Entry> entries, std::uint64_t data_bytes) {
  std::ranges::sort(entries, {}, [](const Entry& entry) { return std::pair(entry.begin, entry.end); });
  std::uint64_t covered = 0;
  for (const Entry& entry : entries) {
    if (entry.begin != covered) {
      throw damaged(
          path, fmt::format("tensor '{}' starts at byte {}, expected {}", entry.name, entry.begin, covered));
    }
    covered = entry.end;
  }
  if (covered != data_bytes)
    throw damaged(path, fmt::format("{} of its bytes belong to no tensor", data_bytes - covered));
}

/// The data of an open file.
struct Data {
  std::string path;
  std::ifstream file;
  std::uint64_t begin = 0, bytes = 0;
};

template <class Stored>
std::vector<float> read_as(Data& data, const Entry& entry) {
  std::vector<Stored> stored((entry.end - entry.begin) / sizeof(Stored));
  data.file.seekg(static_cast<std::streamoff>(data.begin + entry.begin));
  data.file.read(reinterpret_cast<char*>(stored.data()),
                 static_cast<std::streamsize>(stored.size() * sizeof(Stored)));
  if (!data.file) throw damaged(data.path, fmt::format("tensor '{}' cannot be read", entry.name));
  if constexpr (std::is_same_v<Stored, float>) {
    return stored;
  } else {
    std::vector<float> values(stored.size());
    std::ranges::transform(stored, values.begin(), [](Stored each) { return static_cast<float>(each); });
    return values;
  }
}

using Reader = std::vector<float> (*)(Data& data, const Entry& entry);

/// Null for types that are no floating-point types.
Reader reader_of(const std::string& type) {
  if (type == "F32") return read_as<float>;
  if (type == "F64") return read_as<double>;
  if (type == "F16") return read_as<F16>;
  if (type == "BF16") return read_as<Bf16>;
  return nullptr;
}

/// Opens the file and reads its header; `data` begin behind it.
nlohmann::json open_header(const std::string& path, Data& data) {
  data.path = path;
  data.file = open_input(path, {.fault = Fault::checkpoint, .what = "the weight file"});
  data.file.seekg(0, std::ios::end);
  const auto file_bytes = static_cast<std::uint64_t>(data.file.tellg());
  if (file_bytes < 8) throw damaged(path, fmt::format("it has only {} bytes", file_bytes));
  data.file.seekg(0);
  std::uint64_t header_bytes = 0;
  data.file.read(reinterpret_cast<char*>(&header_bytes), sizeof header_bytes);
  if (!data.file || header_bytes > kMaxHeaderBytes || header_bytes > file_bytes - 8) {
    throw damaged(path,
                  fmt::format("it has {} bytes but declares a header of {} bytes", file_bytes, header_bytes));
  }
  std::string text(header_bytes, '\0');
  data.file.read(text.data(), static_cast<std::streamsize>(header_bytes));
  nlohmann::json header = parse_json(text);
  if (!data.file || !header.is_object()) throw damaged(path, "its header is not a JSON object");
  data.begin = 8 + header_bytes;
  data.bytes = file_bytes - data.begin;
  return header;
}

std::vector<Entry> entries_of(const nlohmann::json& header, const Data& data) {
  std::vector<Entry> entries;
  for (const auto& [name, facts] : header.items()) {
    if (name != kMetadata) entries.push_back(entry_of(data.path, name, facts, data.bytes));
  }
  check_coverage(data.path, entries, data.bytes);
  return entries;
}

std::string text_of(const nlohmann::json& object) {
  return object.dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
}

std::string header_of(const NamedTensors& tensors, const std::map<std::string, std::string>& facts) {
  nlohmann::json about = facts;
  if (!facts.empty()) about["by"] = "lockstep";
  about["format"] = "pt";  // transformers wants to be told the framework
  nlohmann::json header = nlohmann::json::object();
  std::uint64_t at = 0;
  for (const auto& [name, tensor] : tensors) {
    const std::uint64_t end = at + tensor.values.size() * sizeof(float);
    header[name] = {{"dtype", "F32"}, {"shape", tensor.shape.extents()}, {"data_offsets", {at, end}}};
    at = end;
  }
  // By its first key the file is known again, whatever its tensors are called and however long the facts are.
  const std::string first = R"({"__metadata__":)" + text_of(about);
  return first + (tensors.empty() ? "}" : "," + text_of(header).substr(1));
}

}  // namespace

bool looks_like_safetensors(const std::string& path) {
  std::ifstream file = open_if_regular(path);
  std::array<char, 9> start{};
  file.read(start.data(), start.size());
  std::uint64_t header_bytes = 0;
  std::memcpy(&header_bytes, start.data(), sizeof header_bytes);
  return file.good() && header_bytes <= kMaxHeaderBytes && start[8] == '{';
}

StoredTensors open_safetensors(const std::string& path) {
  const auto data = std::make_shared<Data>();
  const std::vector<Entry> entries = entries_of(open_header(path, *data), *data);
  StoredTensors tensors;
  for (const Entry& entry : entries) {
    StoredTensor& tensor = tensors[entry.name] = {entry.shape, entry.type, nullptr};
    if (const Reader read = reader_of(entry.type); read != nullptr)
      tensor.read = [data, entry, read] { return read(*data, entry); };
  }
  return tensors;
}

std::map<std::string, std::string> safetensors_facts(const std::string& path) {
  Data data;
  const nlohmann::json header = open_header(path, data);
  std::map<std::string, std::string> facts;
  if (!header.contains(kMetadata)) return facts;
  for (const auto& [key, text] : header[kMetadata].items())
    if (text.is_string()) facts[key] = text.get<std::string>();
  return facts;
}

void write_safetensors(const std::string& path, const NamedTensors& tensors,
                       const std::map<std::string, std::string>& facts) {
  const data::PartialFile partial(path, Fault::checkpoint);
  data::check_output(path, Fault::checkpoint);
  std::string header = header_of(tensors, facts);
  header.resize((header.size() + 7) / 8 * 8, ' ');  // data starts aligned
  const std::uint64_t header_bytes = header.size();
  std::ofstream file(partial.temporary_path(), std::ios::binary | std::ios::trunc);
  file.write(reinterpret_cast<const char*>(&header_bytes), sizeof header_bytes);
  file.write(header.data(), static_cast<std::streamsize>(header.size()));
  for (const auto& [name, tensor] : tensors) {
    file.write(reinterpret_cast<const char*>(tensor.values.data()),
               static_cast<std::streamsize>(tensor.values.size() * sizeof(float)));
  }
  file.close();
  if (!file) partial.fail(std::strerror(errno));
  partial.finish();
}

}  // namespace lockstep::trainer
