// Builds the bytes of torch.save() files for tests.
#pragma once

#include <zlib.h>

#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <vector>

namespace lockstep::trainer {

template <class T>
std::string raw_bytes(const std::vector<T>& values) {
  return {reinterpret_cast<const char*>(values.data()), values.size() * sizeof(T)};
}
inline std::string low_bytes(std::uint64_t value, std::size_t count) {
  return raw_bytes<std::uint64_t>({value}).substr(0, count);
}

/// A ZIP archive without compression. The members in `unchecked` get the checksum 0.
inline std::string stored_zip(const std::map<std::string, std::string>& members,
                              const std::set<std::string>& unchecked = {}) {
  std::string body, directory;
  for (const auto& [name, data] : members) {
    const auto crc =
        unchecked.contains(name) ? 0 : crc32_z(0, reinterpret_cast<const Bytef*>(data.data()), data.size());
    const std::string header = low_bytes(20, 2) + low_bytes(0, 8) + low_bytes(crc, 4) +
                               low_bytes(data.size(), 4) + low_bytes(data.size(), 4) +
                               low_bytes(name.size(), 4);
    directory +=
        "PK\1\2" + low_bytes(20, 2) + header + std::string(10, '\0') + low_bytes(body.size(), 4) + name;
    body += "PK\3\4" + header + name + data;
  }
  const std::string count = low_bytes(members.size(), 2);
  return body + directory + "PK\5\6" + low_bytes(0, 4) + count + count + low_bytes(directory.size(), 4) +
         low_bytes(body.size(), 6);
}

inline std::string pickled_text(const std::string& text) { return "X" + low_bytes(text.size(), 4) + text; }
inline std::string pickled_integer(std::int64_t value) {
  return "\x8a\x08" + raw_bytes<std::int64_t>({value});
}
inline std::string pickled_tuple(const std::vector<std::int64_t>& values) {
  std::string bytes = "(";
  for (const std::int64_t value : values) bytes += pickled_integer(value);
  return bytes + "t";
}
inline std::string pickled_dict(const std::map<std::string, std::string>& entries) {
  std::string bytes = "}(";
  for (const auto& [key, value] : entries) bytes += pickled_text(key) + value;
  return bytes + "u";
}
/// A view of storage "0", which has six elements.
inline std::string pickled_view(std::int64_t offset, const std::vector<std::int64_t>& shape,
                                const std::vector<std::int64_t>& strides, const std::string& type = "Float") {
  return "ctorch._utils\n_rebuild_tensor_v2\n((" + pickled_text("storage") + "ctorch\n" + type + "Storage\n" +
         pickled_text("0") + pickled_text("cuda:0") + pickled_integer(6) + "tQ" + pickled_integer(offset) +
         pickled_tuple(shape) + pickled_tuple(strides) + "\x89}tR";
}

inline std::string six_floats() { return raw_bytes<float>({0, 1, 2, 3, 4, 5}); }
inline std::string torch_zip(const std::string& content, const std::string& storage = six_floats()) {
  return stored_zip({{"w/data.pkl", "\x80\x02" + content + "."}, {"w/data/0", storage}});
}
inline std::string torch_legacy(const std::string& content, const std::string& storage = six_floats()) {
  return "\x80\x02\x8a\x0a\x6c\xfc\x9c\x46\xf9\x20\x6a\xa8\x50\x19." + pickled_integer(1001) + ".}." +
         content + ".]" + pickled_text("0") + "a." + low_bytes(6, 8) + storage;
}

}  // namespace lockstep::trainer
