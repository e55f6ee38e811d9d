// Ranks evaluate neighbouring ranges of microbatches. In round k rank 0 takes the k-th one of every rank;
// which samples those are follows from the share, so nothing but the numbers themselves is sent.
#include "trainer/inference/prediction_file.h"

#include <algorithm>
#include <limits>
#include <optional>
#include <span>
#include <vector>

#include "core/error.h"
#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/output_file.h"
#include "data/io/partial_file.h"
#include "data/schema/statistics.h"
#include "models/ops/kernel.h"

namespace lockstep::trainer {

namespace {

/// One dataset of the file, and room for a microbatch of it.
struct Column {
  Column(const std::string& column, Dtype type, const Shape& sample, std::int64_t microbatch)
      : name(column), dtype(type), row(sample), block(row_bytes() * static_cast<std::size_t>(microbatch)) {}

  [[nodiscard]] std::size_t row_bytes() const {
    return static_cast<std::size_t>(row.count()) * size_of(dtype);
  }
  FlatSpan first(std::int64_t rows) { return {block.data(), rows * row.count(), dtype}; }

  std::string name;
  Dtype dtype;
  Shape row;
  std::vector<std::byte> block;
  std::optional<data::Hdf5Array> array;
};

Shape without_first(const Shape& shape) {
  return Shape(std::vector(shape.extents().begin() + 1, shape.extents().end()));
}

/// One loss a sample, or one for each of its targets.
Shape loss_row(const Shape& target, std::int64_t losses_per_sample) {
  if (losses_per_sample == 1) return {};
  return target.count() == losses_per_sample ? target : Shape{losses_per_sample};
}

}  // namespace

struct PredictionFile::State {
  [[nodiscard]] data::Shard share(int rank) const {
    return evaluation_share(samples, microbatch, rank, collectives->size());
  }
  /// The sample at which a rank's microbatch of this round starts.
  [[nodiscard]] std::int64_t first_of(int rank) const { return (share(rank).first + round) * microbatch; }
  [[nodiscard]] std::int64_t rows_of(int rank) const {
    return round < share(rank).count ? std::clamp<std::int64_t>(samples - first_of(rank), 0, microbatch) : 0;
  }

  /// Columns hold this rank's microbatch; moves on to the next round.
  void hand_over() {
    for (Column& column : columns) {
      if (collectives->rank() == 0) {
        write(column);
      } else if (const std::int64_t rows = rows_of(collectives->rank()); rows > 0) {
        const comm::Send send{0, column.first(rows)};
        collectives->exchange({&send, 1}, {}, *stream);
        stream->synchronize();
      }
    }
    ++round;
  }

  void write(Column& column) {
    for (int rank = 0; rank < collectives->size(); ++rank) {
      const std::int64_t rows = rows_of(rank);
      if (rows == 0) continue;
      if (rank > 0) {
        const comm::Recv receive{rank, column.first(rows)};
        collectives->exchange({}, {&receive, 1}, *stream);
        stream->synchronize();
      }
      std::vector<double> restored = in_data_units(column, rows);
      column.array->write_rows(first_of(rank), rows,
                               restored.empty() ? column.first(rows) : flat(std::span(restored)));
    }
  }

  void write_subset() {
    std::vector<std::int64_t> indices;
    for (std::int64_t row = 0; row < samples; ++row)
      indices.push_back(data::subset_sample(row, samples, spec.samples));
    file->make_dataset("/sample", Dtype::i64, Shape{samples})
        .write_rows(0, samples, {indices.data(), samples, Dtype::i64});
  }

  /// Undoes the normalisation of fields [rows, channels, ...]; empty if there is none.
  [[nodiscard]] std::vector<double> in_data_units(const Column& column, std::int64_t rows) const {
    const auto channels = static_cast<std::int64_t>(spec.target_scale.size());
    if (channels == 0 || column.name == "loss") return {};
    const std::int64_t plane = column.row.count() / channels;
    const auto* values = reinterpret_cast<const float*>(column.block.data());
    std::vector<double> restored;
    for (std::int64_t i = 0; i < rows * column.row.count(); ++i) {
      const auto channel = static_cast<std::size_t>(i / plane % channels);
      restored.push_back(static_cast<double>(values[i]) * spec.target_scale[channel] +
                         spec.target_offset[channel]);
    }
    return restored;
  }

  /// Ignored pixels and samples without a target have no loss.
  static void leave_out_ignored(Column& column) {
    if (column.name != "loss") return;
    const std::span losses(reinterpret_cast<float*>(column.block.data()),
                           column.block.size() / sizeof(float));
    std::ranges::replace(losses, models::kIgnoredRow, std::numeric_limits<float>::quiet_NaN());
  }

  std::int64_t samples, microbatch;
  data::LoaderSpec spec;
  std::unique_ptr<comm::Collectives> collectives;
  std::unique_ptr<Stream> stream = make_stream({}, {.name = "predictions", .threads = 1});
  std::vector<Column> columns;
  std::unique_ptr<data::PartialFile> partial;  ///< rank 0
  std::optional<data::Hdf5File> file;          ///< rank 0
  std::int64_t round = 0;
};

PredictionFile::PredictionFile(const std::string& path, const Shape& output, std::int64_t samples,
                               std::int64_t microbatch, std::unique_ptr<comm::Collectives> collectives,
                               const data::LoaderSpec& spec)
    : state_(std::make_unique<State>(State{
          .samples = samples,
          .microbatch = microbatch,
          .spec = spec,
          .collectives = std::move(collectives),
      })) {
  const Shape& target = spec.target;
  const std::int64_t losses = spec.target_dtype == Dtype::i32 ? target.count() : 1;
  state_->columns.emplace_back("prediction", Dtype::f32, without_first(output), microbatch);
  state_->columns.emplace_back("loss", Dtype::f32, loss_row(target, losses), microbatch);
  state_->columns.emplace_back("target", spec.target_dtype, target, microbatch);
  if (state_->collectives->rank() != 0) return;
  state_->partial = std::make_unique<data::PartialFile>(path);
  data::check_output(path, Fault::data);
  state_->file = data::Hdf5File::create(state_->partial->temporary_path());
  state_->file->set_attribute("/", "format", "lockstep predictions 1");
  for (Column& column : state_->columns) {
    std::vector<std::int64_t> extents{samples};
    extents.insert(extents.end(), column.row.extents().begin(), column.row.extents().end());
    const bool is_wide =
        column.name != "loss" && data::exceeds_f32_precision(spec.target_offset, spec.target_scale);
    column.array =
        state_->file->make_dataset("/" + column.name, is_wide ? Dtype::f64 : column.dtype, Shape(extents));
    if (!spec.target_units.empty() && column.name != "loss")
      state_->file->set_attribute("/" + column.name, "units", spec.target_units);
  }
}

PredictionFile::~PredictionFile() = default;

void PredictionFile::add(const Evaluated& batch) {
  const std::byte* const sources[] = {reinterpret_cast<const std::byte*>(batch.prediction.data()),
                                      reinterpret_cast<const std::byte*>(batch.losses.data()),
                                      static_cast<const std::byte*>(batch.target)};
  for (std::size_t i = 0; i < state_->columns.size(); ++i) {
    std::copy_n(sources[i], state_->columns[i].block.size(), state_->columns[i].block.data());
    State::leave_out_ignored(state_->columns[i]);
  }
  state_->hand_over();
}

void PredictionFile::finish() {
  while (state_->round < state_->share(0).count) state_->hand_over();
  if (!state_->file) return;
  state_->columns.clear();
  if (state_->samples < state_->spec.samples) state_->write_subset();
  state_->file->close();
  state_->file.reset();
  state_->partial->finish();
}

}  // namespace lockstep::trainer
