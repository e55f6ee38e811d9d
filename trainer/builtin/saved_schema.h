// `samples.json` of a run directory: what its model knows of the data that it learned from, so that it can be
// used where they are not.
#pragma once

#include <optional>
#include <string>

#include "core/config/options.h"
#include "data/inference/sample_schema.h"

namespace lockstep::trainer {

/// The folder that holds `file`: `place` or one of the three above it. A run directory is around its
/// checkpoints in this way. Empty: none.
[[nodiscard]] std::string folder_around(const std::string& place, const std::string& file);

/// Writes it; a disk that refuses costs the file, not the run. `settings` are those of section "data".
void keep_known_samples(const std::string& run_directory, const data::Dataset& trained,
                        const Options& settings);

/// Reads it; none where the run has none. Throws Fault::data for a damaged one.
[[nodiscard]] std::optional<data::KnownSamples> read_known_samples(const std::string& run_directory);

/// A sentence on the first class, token, column or scale of targets that is another than weights learned;
/// empty where none is, and where nothing tells. `place` is a run directory, a checkpoint in it or an
/// exported file.
[[nodiscard]] std::string other_meaning(const std::string& place, const data::Dataset& dataset,
                                        const Options& settings);

/// A sentence where the inputs are normalised by clearly other numbers than those that `weights` learned
/// from; empty where they are not, and where nothing tells.
[[nodiscard]] std::string other_normalisation(const std::string& weights, const data::Dataset& dataset,
                                              const Options& settings);

/// `config` with data.mean and data.deviation set to those that `weights` were trained with, if
/// init.normalisation asks for that; a note of the config reports it. The run's config.yaml then records them
/// for evaluation, export and resume. Opens the data set unless `run`, a run directory, describes the
/// samples. Throws Fault::checkpoint for invalid published values, and Fault::config if required ones are
/// missing.
[[nodiscard]] Config with_normalisation_of(const Config& config, const std::string& weights,
                                           const std::string& run = "");

/// The same for training: from the run in `resumed` if it has a checkpoint, otherwise from init.weights.
[[nodiscard]] Config with_initial_normalisation(const Config& config, const std::string& resumed);

/// Throws the sentence of other_meaning() as Fault::data: the weights would judge and name wrongly.
void require_same_meaning(const std::string& weights, const data::Dataset& dataset, const Options& settings);

}  // namespace lockstep::trainer
