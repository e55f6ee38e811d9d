#include "job/saves/saved_file.h"

#include <cctype>
#include <tuple>

namespace lockstep::trainer::saves {

bool SavedFile::is_same_write(const SavedFile& other) const {
  const bool may_be_equal = hash.empty() || other.hash.empty() || hash == other.hash;
  return launch.number == other.launch.number && moment.step == other.moment.step &&
         time_ns == other.time_ns && launch.keeper == other.launch.keeper && name == other.name &&
         may_be_equal;
}

bool SavedFile::is_earlier_than(const SavedFile& other) const {
  return std::tie(launch.number, moment.step, time_ns) <
         std::tie(other.launch.number, other.moment.step, other.time_ns);
}

std::filesystem::path native_path(const std::string& text) {
  std::string bytes;
  for (std::size_t at = 0; at < text.size(); ++at) {
    // In UTF-8, the upper half of Latin-1 takes two bytes: 110000xx 10xxxxxx.
    const unsigned lead = static_cast<unsigned char>(text[at]);
    const bool is_pair = lead >= 0xC0U && at + 1 < text.size();
    bytes +=
        static_cast<char>(is_pair ? lead << 6U | (static_cast<unsigned char>(text[++at]) & 0x3FU) : lead);
  }
  return bytes;
}

std::string path_text_of(const std::filesystem::path& path) {
  std::string text;
  for (const char each : path.native()) {
    const unsigned byte = static_cast<unsigned char>(each);
    if (byte >= 0x80U) text += static_cast<char>(0xC0U | byte >> 6U);
    text += static_cast<char>(byte >= 0x80U ? 0x80U | (byte & 0x3FU) : byte);
  }
  return text;
}

std::string kind_of(const std::string& name) {
  std::string kind = name;
  std::erase_if(kind, [](unsigned char letter) { return std::isdigit(letter) != 0; });
  return kind;
}

bool is_within(const std::string& name, const std::string& directory) {
  if (directory == ".") return !name.starts_with("../") && !name.starts_with('<');
  return name.starts_with(directory) && (name.size() == directory.size() || name[directory.size()] == '/');
}

}  // namespace lockstep::trainer::saves
