// A run's `samples.json`: the schema of the training data, so that the model can be used without the dataset.
#pragma once

#include <optional>
#include <string>

#include "comm/transport.h"
#include "core/config/options.h"
#include "data/inference/sample_schema.h"

namespace lockstep::trainer {

/// The directory that contains `file`: `place` or one of its three nearest ancestors; empty if none does.
/// Used to find the run directory of a checkpoint.
[[nodiscard]] std::string find_enclosing_directory(const std::string& place, const std::string& file);

/// Writes samples.json. A failed write only logs a warning.
void write_saved_schema(const std::string& run_directory, const data::SampleSchema& schema);
/// The same for the schema of `trained`. `settings` is the "data" section.
void write_saved_schema(const std::string& run_directory, const data::Dataset& trained,
                        const Options& settings);

/// Reads samples.json, if the run has one. Throws Fault::data if it is corrupt.
[[nodiscard]] std::optional<data::SampleSchema> read_saved_schema(const std::string& run_directory);

/// Describes the first class, token, column or target scale that differs from the training data of the
/// weights; empty if none differs or there is no metadata. `place` is a run directory, one of its checkpoints
/// or an exported file.
[[nodiscard]] std::string schema_mismatch(const std::string& place, const data::Dataset& dataset,
                                          const Options& settings);

/// If the run at `place` was trained while the loader ignored some of `settings`: a message with the
/// overrides that restore its inputs; otherwise empty. Random augmentation counts only if the run `resumes`.
[[nodiscard]] std::string ignored_settings(const std::string& place, const Options& settings, bool resumes);

/// A warning if the input normalisation clearly differs from the one that `weights` were trained with; empty
/// if it does not or there is no metadata.
[[nodiscard]] std::string normalisation_mismatch(const std::string& weights, const data::Dataset& dataset,
                                                 const Options& settings);

/// `config` with data.mean and data.deviation set to those that `weights` were trained with, if
/// init.normalisation asks for that; a note of the config reports it. The run's config.yaml then records them
/// for evaluation, export and resume. Opens the data set unless `run`, a run directory, describes the
/// samples. Throws Fault::checkpoint for invalid published values, and Fault::config if required ones are
/// missing.
[[nodiscard]] Config with_normalisation_of(const Config& config, const std::string& weights,
                                           const std::string& run = "");

/// `config` with the data.statistics under which `weights` were trained, unless the user has set it. It is
/// "plain" for weights of other programs and of earlier releases.
[[nodiscard]] Config with_statistics_of(const Config& config, const std::string& weights);

/// Both for training: from the run in `resumed` if it has a checkpoint, otherwise from init.weights.
[[nodiscard]] Config with_initial_normalisation(const Config& config, const std::string& resumed);
/// Collective. The same, but ranks whose disk lacks the checkpoints of `resumed` take the result of rank 0.
[[nodiscard]] Config with_initial_normalisation(const Config& config, const std::string& resumed,
                                                comm::World& world);

/// Throws the message of ignored_settings() as Fault::config or that of schema_mismatch() as Fault::data,
/// because metrics and labels would be wrong.
void require_same_schema(const std::string& weights, const data::Dataset& dataset, const Options& settings);

}  // namespace lockstep::trainer
