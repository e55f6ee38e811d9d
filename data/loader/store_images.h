// Puts the images of a small set into a device's memory; its loader then deals views of them.
#pragma once

#include <cstdint>
#include <memory>

#include "core/config/options.h"
#include "core/device/device.h"
#include "core/device/stored_images.h"
#include "data/dataset.h"

namespace lockstep::data {

/// Bytes that store_images() takes. 0: none, and the host cuts the images, because this is the CPU, they have
/// other than 8 bits, are resized, take more than `device_mb`, or lie in files that ranks share out.
[[nodiscard]] std::int64_t stored_image_bytes(const Dataset& dataset, const Options& settings, bool train,
                                              Device device);

/// For LoaderOptions::images; null where the host cuts them, also when the device has no room. Reads the
/// whole set. `settings` are the loader's.
[[nodiscard]] std::shared_ptr<const StoredImages> store_images(const Dataset& dataset,
                                                               const Options& settings, bool train,
                                                               Device device);

}  // namespace lockstep::data
