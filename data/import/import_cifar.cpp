// Imports CIFAR binary records: label byte(s), then the red, green and blue planes of 32 x 32.
#include <algorithm>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/system/path_text.h"
#include "core/text.h"
#include "data/hdf5/hdf5_file.h"
#include "data/import/labelled_images.h"
#include "data/import/tools.h"
#include "data/io/bytes_file.h"

namespace lockstep::data {
namespace {

constexpr std::size_t kPixels = std::size_t{3} * 32 * 32;

constexpr Setting kCifarOwnSettings[] = {
    {"train", SettingType::texts, nullptr, "files or globs of training records, raw, .gz or .xz", kPath},
    {"test", SettingType::texts, nullptr, "files or globs of test records", kPath},
    {"variant", SettingType::text, "cifar10",
     "record format; cifar10: one label byte; cifar100: a coarse and a fine label byte", "cifar10|cifar100"},
    {"class_names", SettingType::text, "", "text file with a class name per line; empty: none are stored",
     kPath},
};
constexpr auto kCifarSettings = with_output(kCifarOwnSettings);

/// Writes the records of one file. The last byte before the pixels is the label that counts.
void write_records(LabelledImageWriter& images, const std::string& path, std::size_t label_bytes) {
  const std::size_t record = label_bytes + kPixels;
  ByteStream stream(path);
  const auto refuse = [&](std::uint64_t bytes) {
    throw Error(Fault::data,
                fmt::format("'{}' has {} bytes, expected one or more complete records of {} bytes", path,
                            bytes, record),
                "check that the file is complete and is the binary version, not the Python version; for "
                "CIFAR-100 set variant: cifar100");
  };
  if (const auto size = stream.size(); size && (*size == 0 || *size % record != 0)) refuse(*size);
  std::vector<std::byte> pixels;
  std::vector<std::int32_t> labels;
  std::size_t first = 0;
  for (auto block = stream.take(images.block_images() * record); !block.empty() || first == 0;
       block = stream.take(images.block_images() * record)) {
    if (block.empty() || block.size() % record != 0) refuse(first * record + block.size());
    pixels.clear();
    labels.clear();
    for (std::size_t at = 0; at < block.size(); at += record) {
      labels.push_back(std::to_integer<std::int32_t>(block[at + label_bytes - 1]));
      const auto plane = block.begin() + static_cast<std::ptrdiff_t>(at + label_bytes);
      pixels.insert(pixels.end(), plane, plane + kPixels);
    }
    images.append(pixels, labels, path, first);
    first += labels.size();
  }
}

std::vector<std::string> class_name_lines(const std::string& path) {
  std::vector<std::string> lines;
  if (path.empty()) return lines;
  for (std::string line : list_items(read_text(path, kStreamBlock), '\n')) {
    if (!line.empty() && line.back() == '\r') line.pop_back();
    if (!line.empty()) lines.push_back(line);
  }
  return lines;
}

Written import_cifar(const Options& settings) {
  const bool hundred = settings.text("variant") == "cifar100";
  const std::int64_t classes = hundred ? 100 : 10;
  SetWriter writer(settings);
  const auto write_split = [&](const std::string& split) {
    LabelledImageWriter images(writer, split, Shape{3, 32, 32}, classes);
    for (const auto& path : expand_globs(settings.texts(split))) write_records(images, path, hundred ? 2 : 1);
    return images.statistics();
  };
  const ChannelStatistics statistics = write_split("train");
  (void)write_split("test");
  write_image_facts(writer, statistics, classes, class_name_lines(settings.text("class_names")));
  return writer.finish();
}

}  // namespace

const DataTool kCifarImporter{"cifar", "CIFAR-10 or CIFAR-100 binary records", kCifarSettings, import_cifar};

}  // namespace lockstep::data
