#include "data/schema/set_alignment.h"

#include <memory>
#include <utility>

#include "core/error.h"

namespace lockstep::data {

SetAlignment::SetAlignment(const ReadingOptions& how)
    : trained_(how.trained), allows_mismatch_(how.settings.text("grid_mismatch") == "allow") {}

void SetAlignment::add(StoredTensor& input, StoredTensor& target) {
  align(input);
  align(target);
  const GridMismatch mismatch = align_grid(target, input.spec, input.where, GridRelation::same_samples);
  // Variables of one file belong together even on different grids, such as staggered ones.
  if (input.file->path() != target.file->path()) report(target, mismatch);
  keep_grid(input);
  keep_grid(target);
}

void SetAlignment::add(StoredTensor& tensor) {
  align(tensor);
  keep_grid(tensor);
}

void SetAlignment::describe(SplitPart& part) const {
  for (StoredTensor& tensor : part.tensors)
    if (const auto found = references_.find(tensor.spec.name); found != references_.end())
      tensor.spec.grid = found->second.spec.grid;
}

void SetAlignment::align(StoredTensor& tensor) {
  if (const auto found = references_.find(tensor.spec.name); found != references_.end()) {
    const auto& [spec, origin] = found->second;
    return report(tensor, align_grid(tensor, spec, origin, GridRelation::same_variable));
  }
  if (trained_ == nullptr) return;
  for (const TensorSpec& spec : trained_->sample()) {
    if (spec.name != tensor.spec.name) continue;
    // Samples without coordinates are taken to be on the grid of the training data.
    if (!tensor.spec.grid && tensor.spec.shape == spec.shape) tensor.spec.grid = spec.grid;
    report(tensor, align_grid(tensor, spec, "the training data", GridRelation::same_variable));
  }
}

void SetAlignment::keep_grid(StoredTensor& tensor) {
  if (!tensor.spec.grid) return;
  auto& kept =
      references_.try_emplace(tensor.spec.name, Reference{tensor.spec, tensor.where}).first->second.spec.grid;
  const auto own = std::exchange(tensor.spec.grid, nullptr);
  if (!kept->fixed_latitudes || (own->fixed_latitudes && (!reported_ || same_latitudes(*own, *kept)))) return;
  Grid varying = *kept;
  varying.fixed_latitudes = false;
  kept = std::make_shared<Grid>(std::move(varying));
}

void SetAlignment::report(StoredTensor& tensor, const GridMismatch& mismatch) {
  if (mismatch.text.empty()) return;
  if (mismatch.conflict && !allows_mismatch_)
    throw Error(Fault::data, mismatch.text,
                "regrid the files to the same coordinates; if they are meant to differ, "
                "set data.grid_mismatch to allow");
  if (!std::exchange(reported_, true)) tensor.notes.push_back(mismatch.text);
}

}  // namespace lockstep::data
