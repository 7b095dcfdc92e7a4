"""Back up and restore the folder of a `corral up`, with the procedure of `corral.backup`.

`create` and `restore` are the commands, and `layout` describes the folder's stores to both. After a
restore, `relocation` corrects the paths inside the folder, and `outside` lists those beyond it.
"""
