// Keeps the images of a small dataset in device memory; the loader then returns views of them.
#pragma once

#include <cstdint>
#include <memory>

#include "core/config/options.h"
#include "core/device/device.h"
#include "core/device/stored_images.h"
#include "data/dataset.h"

namespace lockstep::data {

/// The bytes that store_images() allocates. 0 if the host preprocesses the images instead: the device is the
/// CPU, or the images are not 8-bit, are resized, exceed `device_mb`, or are sharded by file.
[[nodiscard]] std::int64_t stored_image_bytes(const Dataset& dataset, const Options& settings, bool train,
                                              Device device);

/// Creates LoaderOptions::images; null if the host preprocesses the images or the device is out of memory.
/// Reads the entire dataset. `settings` are the loader settings.
[[nodiscard]] std::shared_ptr<const StoredImages> store_images(const Dataset& dataset,
                                                               const Options& settings, bool train,
                                                               Device device);

}  // namespace lockstep::data
