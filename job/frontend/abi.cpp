#include "job/frontend/abi.h"

#include <string>
#include <utility>

namespace lockstep::trainer {

static_assert(static_cast<int>(Dtype::f32) == LOCKSTEP_F32 && static_cast<int>(Dtype::i32) == LOCKSTEP_I32 &&
              static_cast<int>(Dtype::u8) == LOCKSTEP_U8);

Error& last_api_error() {
  thread_local Error error(Fault::internal, "");
  return error;
}

void run_callback(const char* name, const std::function<int()>& callback) {
  last_api_error() = Error(Fault::internal, "");
  const int status = callback();
  if (status == LOCKSTEP_OK) return;
  Fault fault = Fault::internal;
  for (const Fault each : {Fault::config, Fault::data, Fault::communication, Fault::device, Fault::checkpoint,
                           Fault::diverged, Fault::busy, Fault::unfit})
    if (static_cast<int>(each) == status) fault = each;
  const Error& reported = last_api_error();
  if (*reported.what() != '\0') throw Error(fault, reported.what(), reported.hint());
  throw Error(fault, std::string(name) + "() returned " + std::to_string(status),
              "return lockstep_fail() to give a message");
}

void check_struct_size(std::span<const std::byte> given, std::size_t known) {
  constexpr std::size_t kLargest = 4096;
  if (given.empty() || given.size() % alignof(void*) != 0 || given.size() > kLargest)
    throw Error(Fault::config, "struct_size is " + std::to_string(given.size()),
                "set it to the size of the struct");
  if (std::ranges::any_of(given.subspan(std::min(known, given.size())),
                          [](std::byte each) { return each != std::byte{0}; }))
    throw Error(Fault::config, "the program sets struct fields that this release of liblockstep lacks",
                "upgrade the library");
}

BatchView::BatchView(Microbatch batch, bool training, std::uint64_t seed) : batch_(std::move(batch)) {
  batch_.indices.resize(static_cast<std::size_t>(batch_.rows));
  for (BatchTensor& tensor : batch_.tensors) {
    std::vector<std::int64_t> extents = tensor.shape.extents();
    extents.front() = batch_.rows;
    tensor.shape = Shape(extents);
    tensors_.push_back({tensor.name.c_str(), static_cast<std::int32_t>(tensor.dtype), tensor.shape.rank(),
                        tensor.shape.extents().data(), tensor.data});
  }
  view_ = {.training = training ? 1 : 0,
           .size = batch_.rows,
           .indices = batch_.indices.data(),
           .position = batch_.first_position,
           .epoch = batch_.epoch,
           .seed = seed,
           .tensors = tensors_.data(),
           .tensor_count = std::ssize(tensors_)};
}

}  // namespace lockstep::trainer
