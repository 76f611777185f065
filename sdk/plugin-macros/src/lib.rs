//! The procedural macros of `basalt-plugin`, which documents them.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::ext::IdentExt;
use syn::{Data, DeriveInput, Fields, Ident, ItemFn, parse_macro_input, parse_quote};

/// Returns the name under which the crate being compiled knows the SDK. A plugin that was written
/// for Picodata renames the dependency, and a procedural macro has no `$crate`.
fn sdk() -> Ident {
    let directory = std::env::var("CARGO_MANIFEST_DIR").unwrap_or_default();
    let manifest = std::fs::read_to_string(format!("{directory}/Cargo.toml")).unwrap_or_default();
    let is_renamed = manifest.lines().any(|line| {
        let key = line.trim_start().trim_start_matches("[dependencies.").replace('_', "-");
        key.strip_prefix("picodata-plugin").is_some_and(|rest| !rest.starts_with('-'))
    });
    format_ident!("{}", if is_renamed { "picodata_plugin" } else { "basalt_plugin" })
}

/// Exports the entry point of a plugin whose services the annotated function registers.
#[proc_macro_attribute]
pub fn service_registrar(_: TokenStream, item: TokenStream) -> TokenStream {
    export(item, |sdk, name| {
        parse_quote! {
            extern "C" fn basalt_plugin_entry() -> &'static ::#sdk::abi::PluginTable {
                ::#sdk::runtime::entry(#name)
            }
        }
    })
}

/// Exports the annotated function as the one that installs a plugin's migration validators.
#[proc_macro_attribute]
pub fn migration_validator(_: TokenStream, item: TokenStream) -> TokenStream {
    export(item, |sdk, name| {
        parse_quote! {
            extern "C" fn basalt_plugin_validator() {
                ::#sdk::runtime::set_validator(#name);
            }
        }
    })
}

/// Returns the function `item`, followed by the exported function that `wrap` builds from the names
/// of the SDK and of `item`.
fn export(item: TokenStream, wrap: fn(&Ident, &Ident) -> ItemFn) -> TokenStream {
    let function = parse_macro_input!(item as ItemFn);
    let wrapper = wrap(&sdk(), &function.sig.ident);
    let expanded = quote! {
        #function

        const _: () = {
            #[unsafe(no_mangle)]
            #wrapper
        };
    };
    expanded.into()
}

/// Implements `Row` for a struct whose fields are named after columns.
#[proc_macro_derive(Row)]
pub fn derive_row(item: TokenStream) -> TokenStream {
    let input = parse_macro_input!(item as DeriveInput);
    let Data::Struct(syn::DataStruct { fields: Fields::Named(fields), .. }) = &input.data else {
        let message = "Row can be derived only for a struct with named fields";
        return syn::Error::new_spanned(&input.ident, message).to_compile_error().into();
    };
    let (sdk, name) = (sdk(), &input.ident);
    let (parameters, arguments, bounds) = input.generics.split_for_impl();
    let members: Vec<&Ident> =
        fields.named.iter().filter_map(|field| field.ident.as_ref()).collect();
    let columns = members.iter().map(|member| member.unraw().to_string());
    let types = fields.named.iter().map(|field| &field.ty);
    let expanded = quote! {
        impl #parameters ::#sdk::Row for #name #arguments #bounds {
            const COLUMNS: &'static [(&'static str, ::#sdk::ValueKind)] =
                &[#((#columns, <#types as ::#sdk::Column>::KIND)),*];

            fn to_values(&self) -> ::std::vec::Vec<::#sdk::Value> {
                ::std::vec![#(::#sdk::Column::to_value(&self.#members)),*]
            }

            fn from_values(
                values: &mut impl ::std::iter::Iterator<Item = ::#sdk::Value>,
            ) -> ::std::result::Result<Self, ::#sdk::Error> {
                ::std::result::Result::Ok(Self { #(#members: ::#sdk::runtime::next_column(values)?),* })
            }
        }
    };
    expanded.into()
}
