#include "data/loader/store_images.h"

#include <algorithm>
#include <numeric>
#include <utility>
#include <vector>

#include "core/error.h"
#include "data/loader/assemble.h"

namespace lockstep::data {

namespace {

/// Of one.
std::int64_t bytes_per_image(const StoredImages& images) {
  return images.channels * images.height * images.width;
}

/// Null when there is no room.
Memory try_allocate(Device device, std::int64_t bytes) {
  try {
    return allocate(device, static_cast<std::size_t>(bytes));
  } catch (const Error&) {
    return {};
  }
}

/// The assembler of images that the device cuts; null where the host does.
std::unique_ptr<Assembler> assembler_on(Device device, const Dataset& dataset, const Options& settings,
                                        bool train) {
  if (device.kind == DeviceKind::cpu || (train && settings.text("sharding") == "files")) return nullptr;
  auto assembler = make_assembler(dataset, settings, {.train = train});
  const auto images = assembler->images();
  const bool fits = images && dataset.size() * bytes_per_image(*images) <= settings.integer("device_mb")
                                                                               << 20;
  return fits ? std::move(assembler) : nullptr;
}

}  // namespace

std::int64_t stored_image_bytes(const Dataset& dataset, const Options& settings, bool train, Device device) {
  const auto assembler = assembler_on(device, dataset, settings, train);
  return assembler == nullptr ? 0 : dataset.size() * bytes_per_image(*assembler->images());
}

std::shared_ptr<const StoredImages> store_images(const Dataset& dataset, const Options& settings, bool train,
                                                 Device device) {
  const auto assembler = assembler_on(device, dataset, settings, train);
  if (assembler == nullptr) return nullptr;
  StoredImages images = *assembler->images();
  const std::int64_t each = bytes_per_image(images), bytes = dataset.size() * each;
  images.pixels = try_allocate(device, bytes);
  if (images.pixels.data() == nullptr) return nullptr;
  const FlatSpan all = images.pixels.view(Dtype::u8, bytes);
  constexpr std::int64_t kTogether = 1024;
  std::vector<std::byte> read;
  for (std::int64_t first = 0; first < dataset.size(); first += kTogether) {
    std::vector<std::int64_t> samples(static_cast<std::size_t>(std::min(kTogether, dataset.size() - first)));
    std::iota(samples.begin(), samples.end(), first);
    read_tensor(dataset, assembler->input_tensor(), samples, read);
    copy_from_host(read.data(), all.part(first * each, std::ssize(samples) * each));
  }
  return std::make_shared<const StoredImages>(std::move(images));
}

}  // namespace lockstep::data
