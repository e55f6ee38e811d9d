# The "cpu" backend on oneDNN, part of lockstep_models.
set(cpu_sources
    activation.cpp
    attention.cpp
    attention_loops.cpp
    backend.cpp
    batch_norm.cpp
    batch_norm_loops.cpp
    convolution/convolution.cpp
    convolution/convolution_plan.cpp
    dropout.cpp
    embedding.cpp
    kernel_base.cpp
    layer_norm.cpp
    linear.cpp
    loss_cross_entropy.cpp
    loss_field.cpp
    pooling.cpp
    product.cpp
    rearrange.cpp
    resize.cpp
    rms_norm.cpp
    rotary_positions.cpp
    rowwise.cpp
    storage.cpp
    convolution/weight_order.cpp
    convolution/winograd.cpp
    convolution/winograd_loops.cpp)
list(TRANSFORM cpu_sources PREPEND "${CMAKE_CURRENT_SOURCE_DIR}/")
target_sources(lockstep_models PRIVATE ${cpu_sources})
target_link_libraries(lockstep_models PRIVATE DNNL::dnnl)

# Own loops vectorise only when comparisons and roots need not keep the floating-point flags. Neither flag changes results.
set_source_files_properties(${cpu_sources} TARGET_DIRECTORY lockstep_models
                            PROPERTIES COMPILE_OPTIONS "-fno-math-errno;-fno-trapping-math")
# Its loops end in long sums of products, for which processors have one instruction. All with wide vectors round alike.
set_property(SOURCE "${CMAKE_CURRENT_SOURCE_DIR}/winograd_loops.cpp" TARGET_DIRECTORY lockstep_models APPEND
             PROPERTY COMPILE_OPTIONS "-ffp-contract=fast")
if(OpenMP_CXX_FOUND)
  target_link_libraries(lockstep_models PRIVATE OpenMP::OpenMP_CXX)
else()
  set_property(SOURCE ${cpu_sources} TARGET_DIRECTORY lockstep_models APPEND PROPERTY COMPILE_OPTIONS "-Wno-unknown-pragmas")
endif()
