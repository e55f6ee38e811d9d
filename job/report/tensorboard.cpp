#include "job/report/tensorboard.h"

#include <unistd.h>

#include <array>
#include <bit>
#include <nlohmann/json.hpp>

#include "core/system/host_name.h"
#include "core/system/log.h"
#include "job/report/run_status.h"

namespace lockstep::trainer {

namespace {

/// Fields by their numbers in event.proto and summary.proto.
enum Field : std::uint8_t {
  kWallTime = 1,
  kStep = 2,
  kFileVersion = 3,
  kSummary = 5,
  kSessionLog = 7,
  kStatus = 1,  ///< of a SessionLog
  kValue = 1,   ///< of a Summary
  kTag = 1,     ///< of a Value
  kSimpleValue = 2
};
constexpr std::uint64_t kSessionStarts = 1;

/// How a field's value is written, in the low bits of its key.
enum Wire : std::uint8_t { kVarint = 0, kEightBytes = 1, kLengthAndBytes = 2, kFourBytes = 5 };

template <class Integer>
std::string little_endian(Integer value) {
  std::string bytes;
  for (std::size_t i = 0; i < sizeof value; ++i) bytes += static_cast<char>(value >> (8 * i) & 0xff);
  return bytes;
}

std::string varint(std::uint64_t value) {
  std::string bytes;
  for (; value >= 0x80; value >>= 7) bytes += static_cast<char>((value & 0x7f) | 0x80);
  return bytes + static_cast<char>(value);
}

std::string field(Field number, Wire wire, const std::string& value) {
  return static_cast<char>(number << 3 | wire) + value;
}
std::string field(Field number, std::string_view bytes) {
  return field(number, kLengthAndBytes, varint(bytes.size()) + std::string(bytes));
}

/// A step of 0 is left out, as protocol buffers do with what is the default.
std::string event(double wall_time, std::int64_t step, const std::string& what) {
  return field(kWallTime, kEightBytes, little_endian(std::bit_cast<std::uint64_t>(wall_time))) +
         (step == 0 ? "" : field(kStep, kVarint, varint(static_cast<std::uint64_t>(step)))) + what;
}

/// TFRecord's checksums, which would else be checksums of themselves in files that hold such files.
std::uint32_t masked(std::uint32_t checksum) { return std::rotr(checksum, 15) + 0xa282ead8U; }

}  // namespace

std::uint32_t crc32c(std::string_view bytes) {
  static constexpr auto kTable = [] {
    std::array<std::uint32_t, 256> table{};
    for (std::uint32_t byte = 0; byte < 256; ++byte) {
      std::uint32_t rest = byte;
      for (int bit = 0; bit < 8; ++bit) rest = rest >> 1 ^ ((rest & 1) != 0 ? 0x82f63b78U : 0);
      table[byte] = rest;
    }
    return table;
  }();
  std::uint32_t rest = ~0U;
  for (const char byte : bytes) rest = rest >> 8 ^ kTable[(rest ^ static_cast<std::uint8_t>(byte)) & 0xff];
  return ~rest;
}

std::string tensorboard_record(std::string_view message) {
  const std::string length = little_endian(static_cast<std::uint64_t>(message.size()));
  return length + little_endian(masked(crc32c(length))) + std::string(message) +
         little_endian(masked(crc32c(message)));
}

std::string version_event(double wall_time) {
  return event(wall_time, 0, field(kFileVersion, "brain.Event:2"));
}

std::string restart_event(double wall_time, std::int64_t step) {
  return event(wall_time, step, field(kSessionLog, field(kStatus, kVarint, varint(kSessionStarts))));
}

std::string scalars_event(double wall_time, std::int64_t step,
                          const std::vector<std::pair<std::string, float>>& scalars) {
  std::string summary;
  for (const auto& [tag, value] : scalars) {
    const std::string number = little_endian(std::bit_cast<std::uint32_t>(value));
    summary += field(kValue, field(kTag, tag) + field(kSimpleValue, kFourBytes, number));
  }
  return event(wall_time, step, field(kSummary, summary));
}

EventFile::EventFile(const std::string& directory, std::int64_t first_step) {
  const double now = unix_time_s();
  path_ = fmt::format("{}/events.out.tfevents.{:010d}.{}.{}", directory, static_cast<std::int64_t>(now),
                      this_host(), getpid());
  file_.open(path_, std::ios::binary);
  put(version_event(now));
  put(restart_event(now, first_step + 1));
  // TensorBoard ignores the first START of a run, and earlier files of this run may have none.
  if (first_step > 0) put(restart_event(now, first_step + 1));
}

void EventFile::add(std::int64_t step, const std::string& prefix, const nlohmann::ordered_json& numbers) {
  std::vector<std::pair<std::string, float>> scalars;
  for (const auto& [name, value] : numbers.items())
    if (value.is_number() && name != "step") scalars.emplace_back(prefix + name, value.get<float>());
  put(scalars_event(unix_time_s(), step, scalars));
}

/// Readers find nothing after half a record, so the first failed write ends the file.
void EventFile::put(const std::string& message) {
  if (!file_.is_open() || (file_ << tensorboard_record(message)).flush()) return;
  log::warn("cannot write {}: TensorBoard logging is disabled from here on", path_);
  file_.close();
}

}  // namespace lockstep::trainer
