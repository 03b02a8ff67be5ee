//! The adapter's calls for keyspaces, JSON values, expiry, and parts of sets and maps.

use latitude_client::wire::{CreateKeyspaceRequest, KeyspaceStatus, Survive, ValueType};
use latitude_client::{Edit, Keyspace, Result};
use serde_json::{Value, json};

use super::{bytes, content, list, seconds, text, utf8};

const TYPE_PREFIX: &str = "VALUE_TYPE_";

/// Returns `None` for any other call.
pub(super) async fn perform(keys: &Keyspace, call: &Value) -> Result<Option<Value>> {
    let (key, argument, admin) = (text(&call["args"][0]), &call["args"][1], keys.client().admin());
    Ok(Some(match text(&call["op"]) {
        "create_keyspace" => keyspace(&admin.create_keyspace(settings(call)).await?),
        "ensure_keyspace" => keyspace(&admin.ensure_keyspace(settings(call)).await?),
        "list_keyspaces" => admin.keyspaces().await?.iter().map(keyspace).collect(),
        "drop_keyspace" => admin.drop_keyspace(key).await.map(|_| Value::Null)?,
        "delete_prefix" => json!(keys.delete_prefix(key).await?),
        "set_home" => {
            let survive = if call["survive"] == "zone" { Survive::Zone } else { Survive::Region };
            keys.set_home(key, text(argument), survive).await.map(|()| Value::Null)?
        }
        "put_json" => keys.put_json(key, argument).await.map(|_| json!({"applied": true}))?,
        "get_json" => keys.get_json::<Value>(key).await?.value.unwrap_or_default(),
        "touch" => json!(keys.touch(key, seconds(argument)).await?.value),
        "persist" => json!(keys.persist(key).await?.value),
        "edit" => {
            let edited = keys.edit(key, edit(call)).await?.value;
            json!({"existed": edited.existed})
        }
        "get_part" => {
            let names: Vec<_> = list(argument).iter().map(bytes).collect();
            let part = keys.get_part(key, names).await?.value;
            let mut found = content(&part.found, part.version);
            found["size"] = json!(part.size);
            found
        }
        "map_get" => json!(keys.map_get(key, bytes(argument)).await?.value.as_deref().map(utf8)),
        "set_contains" => json!(keys.set_contains(key, bytes(argument)).await?.value),
        "size" => json!(keys.size(key).await?.value),
        _ => return Ok(None),
    }))
}

pub(super) fn edit(changes: &Value) -> Edit {
    let mut edit = list(&changes["add"]).iter().map(bytes).fold(Edit::new(), Edit::set_add);
    for (field, value) in changes["put"].as_object().into_iter().flatten() {
        edit = edit.map_put(field.clone(), bytes(value));
    }
    edit = list(&changes["remove"]).iter().map(bytes).fold(edit, Edit::remove);
    if changes["report"] == true { edit.report() } else { edit }
}

fn settings(call: &Value) -> CreateKeyspaceRequest {
    let value_type = format!("{TYPE_PREFIX}{}", text(&call["type"]).to_uppercase());
    CreateKeyspaceRequest {
        name: text(&call["args"][0]).into(),
        r#type: ValueType::from_str_name(&value_type).unwrap_or_default() as i32,
        group_separator: bytes(&call["group"]),
        log_only: call["log_only"] == true,
        default_ttl_ms: call["default_ttl"].as_u64().unwrap_or(0) * 1000,
        value_len_max: call["value_limit"].as_u64().unwrap_or(0) as u32,
        ..Default::default()
    }
}

fn keyspace(status: &KeyspaceStatus) -> Value {
    let value_type = status.r#type().as_str_name().trim_start_matches(TYPE_PREFIX).to_lowercase();
    json!({"name": status.name, "type": value_type, "log_only": status.log_only, "value_limit": status.value_len_max})
}
