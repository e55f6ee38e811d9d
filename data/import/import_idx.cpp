// Imports IDX files (MNIST and its relatives): a header of big-endian numbers, then bytes; usually gzipped.
#include <algorithm>
#include <filesystem>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/system/path_text.h"
#include "data/import/labelled_images.h"
#include "data/import/tools.h"
#include "data/io/bytes_file.h"

namespace lockstep::data {
namespace {

constexpr int kUnsignedBytes = 0x08;  ///< third byte of the header: the element type
/// A header can announce images of 2^64 bytes, of which one must fit into memory.
constexpr std::int64_t kLongestIdxSide = 16384;

constexpr Setting kIdxOwnSettings[] = {
    {"input", SettingType::text, nullptr,
     "directory with train-images-idx3-ubyte, train-labels-idx1-ubyte and the two t10k files, plain or .gz",
     kPath},
    {"class_names", SettingType::texts, "[]", "class names in label order; empty: none are stored"},
    {"classes", SettingType::integer, "0", "number of classes; 0: the largest label + 1", "[0,inf)"},
};
constexpr auto kIdxSettings = with_output(kIdxOwnSettings);

/// An IDX file of bytes whose header was read.
struct Idx {
  ByteStream stream;
  std::vector<std::int64_t> extents;
  std::uint64_t elements = 1;  ///< announced

  [[nodiscard]] Error bad(const std::string& why) const {
    return {Fault::data, fmt::format("'{}' {}", stream.path(), why),
            "download it again and check the file size"};
  }
  void expect_size(std::uint64_t held) const {
    if (held != elements)
      throw bad(fmt::format("should have {} bytes after its header but has {}", elements, held));
  }
  /// The next elements, of which `before` were read. Throws when the file ends too soon or goes on behind the
  /// last.
  [[nodiscard]] std::vector<std::byte> take(std::uint64_t before, std::uint64_t count) {
    auto bytes = stream.take(count);
    const std::uint64_t held = before + bytes.size();
    if (bytes.size() < count) expect_size(held);
    if (held == elements) expect_size(held + stream.skip_rest());
    return bytes;
  }
};

std::int64_t big_endian(const std::byte* at) {
  std::int64_t value = 0;
  for (int i = 0; i < 4; ++i) value = value << 8 | std::to_integer<std::int64_t>(at[i]);
  return value;
}

Idx open_idx(const std::string& path) {
  Idx idx{ByteStream(path), {}};
  auto start = idx.stream.take(4);
  if (start.size() < 4 || start[0] != std::byte{0} || start[1] != std::byte{0})
    throw idx.bad("is not an IDX file");
  if (std::to_integer<int>(start[2]) != kUnsignedBytes) {
    throw idx.bad(fmt::format("has elements of IDX type {:#04x}; only unsigned bytes (0x08) are supported",
                              std::to_integer<int>(start[2])));
  }
  const auto rank = std::to_integer<std::size_t>(start[3]);
  const auto extents = idx.stream.take(4 * rank);
  if (rank == 0 || extents.size() < 4 * rank) throw idx.bad("has a truncated header");
  for (std::size_t axis = 0; axis < rank; ++axis)
    idx.extents.push_back(big_endian(extents.data() + 4 * axis));
  for (const std::int64_t extent : idx.extents) {
    if (__builtin_mul_overflow(idx.elements, static_cast<std::uint64_t>(extent), &idx.elements))
      throw idx.bad(fmt::format("declares the shape {}, which is too large", Shape(idx.extents).text()));
  }
  if (const auto size = idx.stream.size()) idx.expect_size(*size - 4 - extents.size());
  return idx;
}

/// The file called `name`, with dots for dashes and .gz tried too.
std::string find_file(const std::string& folder, const std::string& name) {
  std::string dotted = name;
  if (const auto dash = dotted.find("-idx"); dash != std::string::npos) dotted[dash] = '.';
  for (const auto& candidate : {name, name + ".gz", dotted, dotted + ".gz"}) {
    const auto path = std::filesystem::path(folder) / candidate;
    std::error_code unknown;
    if (std::filesystem::exists(path, unknown)) return path.string();
  }
  throw Error(Fault::data, fmt::format("'{}' has no file '{}' (nor '{}.gz')", folder, name, name),
              "set input to the directory that contains the four IDX files");
}

struct Split {
  Idx images;
  std::vector<std::byte> labels;
};

Split open_split(const std::string& folder, const std::string& prefix) {
  auto images = open_idx(find_file(folder, prefix + "-images-idx3-ubyte"));
  auto labels = open_idx(find_file(folder, prefix + "-labels-idx1-ubyte"));
  if (images.extents.size() != 3 || labels.extents.size() != 1) {
    throw Error(
        Fault::data,
        fmt::format("'{}' has {} axes and '{}' has {}; expected 3 for images and 1 for labels",
                    images.stream.path(), images.extents.size(), labels.stream.path(), labels.extents.size()),
        "check that the files were not mixed up");
  }
  if (images.extents[0] != labels.extents[0]) {
    throw Error(Fault::data,
                fmt::format("'{}' has {} images but '{}' has {} labels", images.stream.path(),
                            images.extents[0], labels.stream.path(), labels.extents[0]),
                "download both files again");
  }
  if (images.extents[1] > kLongestIdxSide || images.extents[2] > kLongestIdxSide)
    throw images.bad(fmt::format("declares images of {} x {} pixels; the limit is {} per side",
                                 images.extents[1], images.extents[2], kLongestIdxSide));
  return {std::move(images), labels.take(0, labels.elements)};
}

std::int64_t count_idx_classes(const Options& settings, const Split& train) {
  if (const auto given = settings.integer("classes"); given > 0) return given;
  if (const auto names = settings.texts("class_names"); !names.empty()) {
    return static_cast<std::int64_t>(names.size());
  }
  return train.labels.empty() ? 0
                              : 1 + std::to_integer<std::int64_t>(*std::ranges::max_element(train.labels));
}

ChannelStatistics write_split(SetWriter& writer, const std::string& name, Split& split,
                              std::int64_t classes) {
  Idx& idx = split.images;
  const Shape shape{1, idx.extents[1], idx.extents[2]};
  LabelledImageWriter images(writer, name, shape, classes);
  const auto bytes = static_cast<std::uint64_t>(shape.count());
  for (std::size_t first = 0; first < split.labels.size();) {
    const std::size_t count = std::min(images.block_images(), split.labels.size() - first);
    const auto pixels = idx.take(first * bytes, count * bytes);
    std::vector<std::int32_t> labels;
    for (std::size_t i = first; i < first + count; ++i)
      labels.push_back(std::to_integer<std::int32_t>(split.labels[i]));
    images.append(pixels, labels, idx.stream.path(), first);
    first += count;
  }
  return images.statistics();
}

Written import_idx(const Options& settings) {
  const std::string folder = settings.text("input");
  auto train = open_split(folder, "train");
  auto test = open_split(folder, "t10k");
  const std::int64_t classes = count_idx_classes(settings, train);
  SetWriter writer(settings);
  const ChannelStatistics statistics = write_split(writer, "train", train, classes);
  (void)write_split(writer, "test", test, classes);
  write_image_facts(writer, statistics, classes, settings.texts("class_names"));
  return writer.finish();
}

}  // namespace

const DataTool kIdxImporter{"idx", "MNIST-style IDX files, plain or gzipped", kIdxSettings, import_idx};

}  // namespace lockstep::data
